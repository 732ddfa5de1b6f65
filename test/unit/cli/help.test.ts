/** Each command has a group in the help, and each example is valid. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { catalog } from '../../../src/cli/catalog.ts';
import { command } from './world.ts';

const words = Object.keys(catalog);

test('help lists every command under a task', async () => {
  const { code, out } = await command(['--help']);
  assert.equal(code, 0);
  const [, tasks = ''] = out.split('Set up a cluster:');
  for (const word of words) assert.match(tasks, new RegExp(`^  ${word} `, 'm'));
});

for (const word of words) {
  test(`the examples of ${word} are valid commands`, async () => {
    const { out } = await command([word, '--help']);
    const examples = defined(out.split('Examples:\n')[1], 'examples').trim().split('\n');
    assert.equal(examples.length, 2);
    for (const example of examples) {
      // Ignore pipes, redirects and further commands.
      const given = (example.trim().split(/ (?:\||>|<|&&) /)[0] ?? '').split(' ').slice(1);
      const path =
        given[0] === word ? given.slice(0, 2).filter((each) => /^[a-z][a-z-]*$/.test(each)) : [];
      assert.ok(path.length > 0, example);
      const help = await command([...path, '--help']);
      assert.equal(help.code, 0, example);
      assert.ok(help.out.includes(example.trim()), `the help of ${path.join(' ')} shows it`);
      for (const flag of given.filter((each) => each.startsWith('-'))) {
        assert.match(help.out, new RegExp(`(?:^|[ ,])${flag}\\b`, 'm'), example);
      }
    }
  });
}

test("a subcommand's help shows no example of another", async () => {
  assert.doesNotMatch((await command(['pool', 'add', '--help'])).out, /holdfast pool list/);
  assert.doesNotMatch((await command(['pool', 'remove', '--help'])).out, /Examples/);
});
