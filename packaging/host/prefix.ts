/** Chooses the installation prefix: /usr, or another directory on hosts where /usr is read-only. */
import { existsSync, readFileSync } from 'node:fs';
import { join, relative, resolve } from 'node:path';

export const defaultPrefix = '/usr';
/** systemd does not search other prefixes, so their units go here. */
export const localUnits = 'etc/systemd/system';

/** @throws if the service could not run from `text` */
export function parsePrefix(text: string): string {
  const prefix = resolve(text);
  const invalid = (why: string): Error =>
    new Error(`--prefix ${JSON.stringify(text)} ${why}: use a directory such as /opt`);
  if (!text.startsWith('/')) throw invalid('is not an absolute path');
  if (!/^[\w./+-]+$/.test(prefix)) throw invalid('has characters other than A-Z a-z 0-9 _ . + -');
  if (/^\/(?:home|root|run\/user|tmp|var\/tmp)(?:\/|$)/.test(prefix)) {
    throw invalid("is hidden by the service's sandbox");
  }
  if (prefix === '/') throw invalid('would write to /bin and /lib');
  if (prefix === '/var') throw invalid('would put the program in its data directory');
  return prefix;
}

/** The prefix that `program` is installed in, or else that of the host's unit, or else /usr. */
export function installedPrefix(destination: string, program: string): string {
  const own = /^(?!\.\.\/)(.+)\/lib\/holdfast\/(?:package|versions)\//.exec(
    relative(destination, program),
  )?.[1];
  if (own !== undefined) return `/${own}`;
  const unit = join(destination, localUnits, 'holdfast.service');
  const text = existsSync(unit) ? readFileSync(unit, 'utf8') : '';
  const prefix = /^ExecStart=(\/\S+)\/bin\/holdfast /m.exec(text)?.[1] ?? defaultPrefix;
  // The unit may belong to an npm installation.
  return existsSync(join(destination, prefix, 'lib/holdfast/current')) ? prefix : defaultPrefix;
}
