/** The directory with the programs of k3s, which the caller provides in the variable K3S. */
import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';

/** The path of an entry. Throws if it is missing, so that no test is skipped. */
export function brought(name: string, given = process.env.K3S ?? ''): string {
  if (given !== '' && existsSync(join(given, name))) return resolve(given, name);
  const problem = given === '' ? 'K3S=DIR must name a directory with' : `${given} lacks`;
  throw new Error(`${problem} ${name}; see docs/contributing/testing.md#k3s`);
}
