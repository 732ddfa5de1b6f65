/** A flag or a chart value that is accepted must also be used. */
import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { Command } from 'commander';
import * as z from 'zod';
import { root } from '../../../packaging/bundle.ts';
import { describedProgram } from '../../../packaging/host-files.ts';
import { valuesSchema } from '../../../src/cli/manifest/values.ts';
import { withPeerFlags } from '../../../src/cli-common/routing-flags.ts';
import { specToDocument } from '../../../src/cluster/spec/document.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import { command } from './world.ts';

function textOf(...globs: string[]): string {
  const files = globSync(globs, { cwd: root });
  return files.map((file) => readFileSync(join(root, file), 'utf8')).join('\n');
}

function withSubcommands(parent: Command): readonly Command[] {
  return [parent, ...parent.commands.flatMap(withSubcommands)];
}

function leavesOf(schema: z.ZodType, path: readonly string[]): readonly (readonly string[])[] {
  const inner = schema instanceof z.ZodPrefault ? schema.unwrap() : schema;
  if (!(inner instanceof z.ZodObject)) return [path];
  return Object.entries(inner.shape).flatMap(([key, field]) => leavesOf(field, [...path, key]));
}

test("the commands' code names every flag outside its declarations", async () => {
  const code = textOf('src/{cli,cli-common,migration/cli}/**/*.ts')
    .replaceAll(/\/\*[\s\S]*?\*\/|^\s*\/\/.*$/gm, '')
    .replaceAll(/readonly \w+\??:|'(?:-\w, )?--[^']*'/g, '');
  const words = new Set(code.match(/\w+/g));
  const unread = withSubcommands(await describedProgram()).flatMap((each) =>
    each.options.flatMap((it) =>
      it.mandatory || words.has(it.attributeName()) ? [] : `${each.name()} ${it.long}`,
    ),
  );
  assert.deepEqual(unread, []);
});

test("the chart's templates read every value", () => {
  const templates = textOf('charts/holdfast/templates/*');
  const unread = leavesOf(valuesSchema, [])
    .filter((path) => !templates.includes(`(dig "${path.join('" "')}" `))
    .map((path) => path.join('.'));
  assert.deepEqual(unread, [], 'use it in src/cli/manifest/installation.ts, and run `make docs`');
});

/** A value for each flag of `pool add` that takes one. */
const poolValues: Readonly<Record<string, string>> = {
  '--namespace': 'shop',
  '--namespace-selector': 'a=b',
  '--service-selector': 'a=b',
  '--node-selector': 'a=b',
  '--preferred-node-selector': 'a=b',
  '--shared': 'standby',
  '--priority': '3',
  '--interface': 'eth1',
  '--gateway': '10.0.0.254',
  '--on-quorum-loss': 'release',
  '--announce': 'route',
  '--community': '64501:7',
  '--local-preference': '200',
  '--med': '5',
  '--aggregation-length': '28',
  '--aggregation-length-v6': '120',
  '--to-peer': '10.0.0.254',
};

/** What `pool add` sends to the agent, which validates it. Undefined if it sends no spec. */
async function specFrom(flags: readonly string[]): Promise<string | undefined> {
  const { asked } = await command(['pool', 'add', 'p', '10.0.0.208/28', ...flags], {
    agent: {
      getSpec: async () => specToDocument({ clusterName: 'c', revision: 1, spec: emptyState.spec }),
      applySpec: async () => ({ changed: true, changes: [], diff: [], warnings: [] }) as never,
    },
  });
  return JSON.stringify(asked.find(([name]) => name === 'applySpec'));
}

test('every flag of pool add changes what it sends', async () => {
  const pool = (await describedProgram()).commands.find((it) => it.name() === 'pool');
  const options = pool?.commands.find((it) => it.name() === 'add')?.options ?? assert.fail();
  const peerFlags = withPeerFlags(new Command()).options.map(({ long }) => long);
  const others = ['--output', '--data-dir', '--bgp-peer', ...peerFlags];
  const plain = await specFrom([]);
  for (const { long = '', required } of options.filter(({ long }) => !others.includes(long))) {
    const value = required ? [poolValues[long] ?? assert.fail(`add ${long} to poolValues`)] : [];
    const sent = await specFrom([long, ...value]);
    assert.ok(sent !== undefined && sent !== plain, `${long} has no effect`);
  }
});
