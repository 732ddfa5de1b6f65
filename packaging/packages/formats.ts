/** The package formats. Each is built reproducibly from the program's directory. */
import { execFile } from 'node:child_process';
import { chmod, cp, mkdir, readdir, rename, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import type { Architecture } from '../modules.ts';
import { release } from '../release.ts';
import { settleTimes, stage, ufwProfile } from './stage.ts';

const run = promisify(execFile);
const here = fileURLToPath(new URL('.', import.meta.url));
const env = { ...process.env, SOURCE_DATE_EPOCH: `${release.epoch}`, LC_ALL: 'C', TZ: 'UTC' };

export interface Source {
  readonly version: string;
  /** The program, assembled for this architecture. */
  readonly program: string;
  readonly architecture: Architecture;
  /** A folder to work in. */
  readonly scratch: string;
  /** Uses fast compression. The files are 50% larger than those of a release. */
  readonly quick: boolean;
}

/** Each returns the path of the package that it has written into `target`. */
export type Format = (source: Source, target: string) => Promise<string>;

const debianNames = { x64: 'amd64', arm64: 'arm64' } as const;
const rpmNames = { x64: 'x86_64', arm64: 'aarch64' } as const;

export const tarball: Format = async (source, target) => {
  const { program, version, architecture, scratch, quick } = source;
  const name = `holdfast-${version}-linux-${debianNames[architecture]}`;
  const folder = join(scratch, name);
  await rm(folder, { recursive: true, force: true });
  await cp(program, folder, { recursive: true });
  await settleTimes(folder);
  const path = join(target, `${name}.tar.gz`);
  const sameEachTime = ['--sort=name', '--owner=0', '--group=0', '--numeric-owner', '--format=gnu'];
  const gzip = `gzip -n -${quick ? 1 : 9}`;
  await run('tar', ['-C', scratch, ...sameEachTime, '-I', gzip, '-cf', path, name], { env });
  await rm(folder, { recursive: true });
  return path;
};

function control(version: string, architecture: Architecture, kilobytes: number): string {
  return `Package: holdfast
Version: ${version}
Architecture: ${debianNames[architecture]}
Maintainer: ${process.env.MAINTAINER || 'The Holdfast developers <holdfast@localhost>'}
Installed-Size: ${kilobytes}
Depends: libc6 (>= 2.28), libstdc++6, nftables
Section: admin
Priority: optional
Description: virtual IP and load balancer for bare-metal Kubernetes
 Holdfast serves the control plane and Services of type LoadBalancer.
 One daemon runs on each control-plane host, under systemd. The daemons elect a
 leader, which holds a virtual IP address and balances its TCP connections over
 the API servers. A lease in the kernel prevents a second holder, provided that
 clock rates are accurate to 1%. The manual lists exceptions, such as a paused
 virtual machine.
`;
}

export const deb: Format = async (source, target) => {
  const { program, version, architecture, scratch, quick } = source;
  const root = join(scratch, 'deb');
  await stage(program, root);
  const zsh = join(root, 'usr/share/zsh');
  await rename(join(zsh, 'site-functions'), join(zsh, 'vendor-completions'));
  const { stdout } = await run('du', ['-sk', '--apparent-size', root]);
  await mkdir(join(root, 'DEBIAN'));
  await writeFile(
    join(root, 'DEBIAN/control'),
    control(version, architecture, Number.parseInt(stdout, 10)),
  );
  await writeFile(join(root, 'DEBIAN/conffiles'), `${ufwProfile}\n`);
  for (const name of ['preinst', 'postinst', 'prerm', 'postrm']) {
    await cp(join(here, name), join(root, 'DEBIAN', name));
    await chmod(join(root, 'DEBIAN', name), 0o755);
  }
  await settleTimes(root);
  const path = join(target, `holdfast_${version}_${debianNames[architecture]}.deb`);
  const compression = quick ? ['-Zgzip', '-z1'] : ['-Zxz', '-z6', '--threads-max=1'];
  await run('dpkg-deb', ['--root-owner-group', ...compression, '--build', root, path], { env });
  await rm(root, { recursive: true });
  return path;
};

export const rpm: Format = async (source, target) => {
  const { program, version, architecture, scratch, quick } = source;
  const staged = join(scratch, 'rpm');
  await stage(program, staged);
  const top = join(scratch, 'rpmbuild');
  const defines = {
    _topdir: top,
    staged,
    preinst: join(here, 'preinst'),
    release_version: version,
    _binary_payload: quick ? 'w1.gzdio' : 'w6.xzdio',
  };
  await run(
    'rpmbuild',
    [
      ...Object.entries(defines).flatMap(([name, value]) => ['--define', `${name} ${value}`]),
      ...['--target', `${rpmNames[architecture]}-linux`, '-bb', join(here, 'holdfast.spec')],
    ],
    { env, maxBuffer: 64 * 1024 * 1024 },
  );
  const built = join(top, 'RPMS', rpmNames[architecture]);
  const [name = ''] = await readdir(built);
  // The target can be on another file system.
  await cp(join(built, name), join(target, name));
  await rm(top, { recursive: true });
  await rm(staged, { recursive: true });
  return join(target, name);
};
