/** The version of a program that a benchmark compares Holdfast with. */
import { spawnSync } from 'node:child_process';

export function peerVersion(program: 'haproxy' | 'keepalived' | 'nginx'): string {
  const { stdout, stderr } = spawnSync(program, ['-v'], { encoding: 'utf8' });
  const [version = 'of an unknown version'] = /\d+\.\d+\.\d+/.exec(`${stdout}${stderr}`) ?? [];
  return `${program} ${version}`;
}
