/** Reads the TCP MD5 password of a BGP peer. Errors never contain the file's content. */
import { readFileSync, statSync } from 'node:fs';
import { basename, join } from 'node:path';
import { errorCode, OperatingError } from '../base/errors.ts';
import { decodeText } from './text.ts';

/** The kernel's limit for a TCP MD5 key, `TCP_MD5SIG_MAXKEYLEN`. */
const MAX_PASSWORD_BYTES = 80;
const MAX_FILE_BYTES = 1_024;

/** Where a member keeps the passwords that come from Secrets. */
export function storedPasswordsFolder(pki: string): string {
  return join(pki, 'bgp-passwords');
}

export function storedPasswordPath(pki: string, version: string): string {
  return join(storedPasswordsFolder(pki), basename(version));
}

export function readBgpPassword(path: string): string {
  const invalid = (problem: string): OperatingError =>
    new OperatingError({ code: 'bgp-password', message: `the password file ${path} ${problem}` });
  let password = '';
  try {
    const stats = statSync(path);
    if (stats.isFile() && stats.size <= MAX_FILE_BYTES)
      password = decodeText(readFileSync(path)).trim();
  } catch (error) {
    const code = errorCode(error);
    throw invalid(code === 'ENOENT' ? 'does not exist' : `cannot be read (${code})`);
  }
  if (!/^[^\n\ufffd]+$/.test(password) || Buffer.byteLength(password) > MAX_PASSWORD_BYTES) {
    throw invalid(`must contain one line of 1 to ${MAX_PASSWORD_BYTES} bytes in UTF-8`);
  }
  return password;
}
