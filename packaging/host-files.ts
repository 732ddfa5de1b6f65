/** The files installed in addition to the program: unit, kubectl plugin, man page and so on. */
import { chmod, glob, mkdir, readFile, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { gzipSync } from 'node:zlib';
import type { Command } from 'commander';
import { systemClock } from '../src/base/clock.ts';
import { connectAgent } from '../src/cli/agent-connection.ts';
import { scripts } from '../src/cli/completion/scripts.ts';
import { wordsOf } from '../src/cli/completion/words.ts';
import { commandLine } from '../src/cli/run.ts';
import { systemTerminal } from '../src/cli-common/terminal.ts';
import { readEnvironment } from '../src/config/env.ts';
import { root } from './bundle.ts';
import { manualPage } from './manual.ts';
import { release } from './release.ts';

const completions = {
  bash: 'usr/share/bash-completion/completions/holdfast',
  zsh: 'usr/share/zsh/site-functions/_holdfast',
  fish: 'usr/share/fish/vendor_completions.d/holdfast.fish',
} as const;
const plugin = 'usr/bin/kubectl-holdfast';
const manual = 'usr/share/man/man8/holdfast.8.gz';

/** Writes them below `target`, at their paths relative to the host's root. */
export async function writeHostFiles(target: string): Promise<void> {
  const put = async (path: string, contents: string | Uint8Array): Promise<void> => {
    await mkdir(dirname(join(target, path)), { recursive: true });
    await writeFile(join(target, path), contents);
  };
  const words = wordsOf(await describedProgram());
  for (const [shell, path] of Object.entries(completions)) {
    await put(path, scripts[shell as keyof typeof scripts](words));
  }
  await put(manual, gzipSync(manualPage(words, release), { level: 9 }));
  for (const [from, path] of [
    ['systemd/holdfast.service', 'usr/lib/systemd/system/holdfast.service'],
    ['systemd/holdfast-local.service', 'usr/lib/systemd/system/holdfast-local.service'],
    ['bin/kubectl-holdfast', plugin],
    ['packaging/example.yaml', 'usr/share/doc/holdfast/examples/cluster.yaml'],
    ['packaging/monitoring/alerts.yaml', 'usr/share/doc/holdfast/examples/alerts.yaml'],
    ['packaging/monitoring/dashboard.json', 'usr/share/doc/holdfast/examples/dashboard.json'],
    [
      'packaging/hooks/hetzner-floating-ip.sh',
      'usr/share/doc/holdfast/examples/hetzner-floating-ip.sh',
    ],
    [
      'packaging/firewalls/firewalld-service.xml',
      'usr/share/doc/holdfast/examples/firewalld-service.xml',
    ],
    ['packaging/firewalls/ufw-profile', 'usr/share/doc/holdfast/examples/ufw-profile'],
    ['packaging/copyright', 'usr/share/doc/holdfast/copyright'],
    ['docs/reference/cluster.schema.json', 'usr/share/doc/holdfast/cluster.schema.json'],
    ['docs/reference/agent.schema.json', 'usr/share/doc/holdfast/agent.schema.json'],
    ['NOTICE', 'usr/share/doc/holdfast/NOTICE'],
    ['CHANGELOG.md', 'usr/share/doc/holdfast/CHANGELOG.md'],
  ] as const) {
    await put(path, await readFile(join(root, from)));
  }
  for await (const page of glob('docs/**/*.{md,json,png,svg}', { cwd: root })) {
    await put(join('usr/share/doc/holdfast', page), await readFile(join(root, page)));
  }
  await chmod(join(target, plugin), 0o755);
}

/** The whole command tree, for generating documentation and completions. */
export function describedProgram(): Promise<Command> {
  const context = {
    terminal: systemTerminal(),
    environment: readEnvironment(),
    clock: systemClock(),
    connect: connectAgent,
    hostAddresses: async () => [],
  };
  return commandLine(context);
}
