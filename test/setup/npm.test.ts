/** A fresh checkout builds, packs and installs with each supported npm. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempDisposableSync, readdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import { version } from '../../src/config/version.ts';
import { must } from '../lab/harness/shell.ts';
import { copySources, SLOW_MS } from './sources.ts';

const banner = `holdfast ${version} (Node.js ${process.version})\n`;

interface Workstation {
  readonly home: string;
  /** Runs a shell command in the checkout. */
  sh(command: string): Promise<string>;
}

/** Its `node` is too old for Holdfast, so that only the one from npm can pass a test. */
async function workstation(t: TestContext, npm: number): Promise<Workstation> {
  const { path: home, remove } = mkdtempDisposableSync(join(tmpdir(), 'holdfast-npm-'));
  t.after(remove);
  const fetchNpm = `npm pack --loglevel=error npm@${npm} && tar -xzf npm-*.tgz`;
  await must(['sh', '-c', fetchNpm], { cwd: home, timeoutMs: SLOW_MS });
  const programs = {
    node: 'echo v20.0.0; [ "$1" = --version ]',
    npm: `PATH="${dirname(process.execPath)}:$PATH" exec node ${home}/package/bin/npm-cli.js "$@"`,
  };
  mkdirSync(join(home, 'bin'));
  for (const [name, text] of Object.entries(programs)) {
    writeFileSync(join(home, 'bin', name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
  }
  const cwd = join(home, 'holdfast');
  await copySources(cwd);
  const env = { PATH: `${home}/bin:/usr/bin:/bin`, npm_config_prefer_offline: 'true' };
  const sh = (command: string): Promise<string> =>
    must(['sh', '-ec', command], { cwd, env, timeoutMs: SLOW_MS });
  assert.equal(Number.parseInt(await sh('npm --version'), 10), npm);
  return { home, sh };
}

const buildLastRelease = `
  import { buildRelease, releases } from "./test/lab/harness/released-build.ts";
  console.log(await buildRelease(releases.at(-1)));`;

for (const npm of [9, 10, 11, 12]) {
  test(`npm ${npm} builds the program, and a release from history`, async (t) => {
    const { sh } = await workstation(t, npm);
    await sh('make build');
    assert.equal(await sh('bin/holdfast version'), banner);
    assert.equal(await sh('git status --porcelain'), '');

    const build = `GIT_DIR="${root}/.git" node_modules/.bin/node -e '${buildLastRelease}'`;
    assert.match(await sh(`"$(${build})" version`), /^holdfast \d/);
  });

  test(`npm ${npm} makes the packages for both architectures`, async (t) => {
    const { home, sh } = await workstation(t, npm);
    await sh('make packages');
    // Only `make release` takes the time for xz.
    assert.equal(await sh('grep -al data.tar.gz packages/*.deb | wc -l'), '2\n');
    const names = readdirSync(join(home, 'holdfast/packages'));
    assert.equal(names.filter((name) => /\.(?:deb|rpm|tar\.gz)$/.test(name)).length, 6);
  });

  test(`npm ${npm} installs the command from git and from npm pack`, async (t) => {
    const { home, sh } = await workstation(t, npm);
    const sources = {
      git: `${npm >= 12 ? '--allow-git=root' : ''} "git+file://$PWD"`,
      archive: './holdfast-*.tgz',
    };
    await sh('npm pack');
    for (const [name, source] of Object.entries(sources)) {
      await sh(`npm install -g --no-audit --prefix ${home}/${name} ${source}`);
      assert.equal(await sh(`${home}/${name}/bin/holdfast version`), banner, name);
    }
  });
}
