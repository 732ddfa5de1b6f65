/** The repository lint: each failure names the file, the line and the reason. */

import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { entries } from '../src/process/entries.ts';
import { lowerCaseConstants, nonstandardNames } from './tidy/names.ts';
import {
  type Banned,
  bannedEverywhere,
  bannedInSources,
  bannedText,
  everywhere,
  type Rule,
  rules,
} from './tidy/rules.ts';
import { type Import, listFiles, readSources, root, type SourceFile } from './tidy/source.ts';

const MAX_COLUMNS = 100;
/** Lines that the formatter cannot break: a test name, or a single string. */
const unbreakable = /^\s*(?:(?:(?:await )?(?:t\.)?test|it|describe)\(['`]|(?:\w+: )?'[^']*',$)/;

const sources = readSources(['src']);
const everything = [...sources, ...readSources(['test', 'bench', 'packaging'])];
const byPath = new Map(everything.map((file) => [file.path, file]));

function none(violations: readonly string[]): void {
  assert.equal(violations.length, 0, `\n  ${violations.join('\n  ')}`);
}

test('every import obeys the layering rules', () => {
  const violations = sources.flatMap((file) => {
    const applicable = rulesFor(file.path);
    return file.imports
      .filter((item) => !allowed(file, item, applicable))
      .map((item) => {
        const why = applicable[0]?.why ?? 'no layering rule covers this directory';
        return `${file.path}:${item.line} must not import ${item.specifier} (${why})`;
      });
  });
  none(violations);
});

test('every imported file exists', () => {
  const missing = everything.flatMap((file) =>
    file.imports
      .filter((item) => item.file !== null && !existsSync(join(root, item.file)))
      .map((item) => `${file.path}:${item.line} imports ${item.specifier}, which does not exist`),
  );
  none(missing);
});

test('there are no import cycles; in src/, type imports count too', () => {
  const cycles = new Set<string>();
  const done = new Set<string>();
  const visit = (path: string, trail: readonly string[]): void => {
    const at = trail.indexOf(path);
    if (at >= 0) cycles.add([...trail.slice(at), path].join(' → '));
    if (at >= 0 || done.has(path)) return;
    for (const item of byPath.get(path)?.imports ?? []) {
      const counts = path.startsWith('src/') || !item.typeOnly;
      if (item.file !== null && counts && !item.lazy) visit(item.file, [...trail, path]);
    }
    done.add(path);
  };
  for (const file of everything) visit(file.path, []);
  none([...cycles]);
});

test('every source file is reachable from an entry point or a test', () => {
  const outside = everything
    .filter((file) => !file.path.startsWith('src/'))
    .map(({ path }) => path);
  const reached = new Set<string>();
  const queue = [
    'src/main.ts',
    'src/local-proxy/main.ts',
    'src/http/page/browser/follow.ts',
    ...Object.values(entries).map((path) => `src/${path}`),
    ...outside,
  ];
  for (let path = queue.pop(); path !== undefined; path = queue.pop()) {
    if (reached.has(path)) continue;
    reached.add(path);
    for (const item of byPath.get(path)?.imports ?? []) if (item.file) queue.push(item.file);
  }
  none(
    sources.filter(({ path }) => !reached.has(path)).map(({ path }) => `${path} is unreachable`),
  );
});

test('packages are not imported dynamically', () => {
  const rule = {
    pattern: /\bimport\('(?!\.|node:)/,
    except: [],
    why: 'bundled CommonJS then has no named exports: import a file that imports the package',
  };
  none(sources.flatMap((file) => hits(file.path, file.text, [rule])));
});

test('nftables sets and maps are declared in one place', () => {
  const rule = {
    pattern: /\bvmap\b|\bmap (?:\{|\$\{)|\badd (?:set|map) |(?:^ +|[`'] *)(?:set|map) \S+ \{/,
    except: [],
    why: 'other versions of nft crash on some declarations: use linux/nftables/sets.ts',
  };
  const others = sources.filter(
    ({ path }) => path.startsWith('src/linux/') && path !== 'src/linux/nftables/sets.ts',
  );
  none(others.flatMap((file) => hits(file.path, file.text, [rule])));
});

test('restricted constructs appear only where they are allowed', () => {
  const inSources = sources.flatMap((file) => hits(file.path, file.code, bannedInSources));
  const anywhere = everything.flatMap((file) => hits(file.path, file.code, bannedEverywhere));
  const waiting = sources
    .filter(({ path }) => path.startsWith('src/raft/'))
    .flatMap((file) =>
      hits(file.path, file.code, [
        { pattern: /\basync\b|\bawait\b/, except: [], why: 'the Raft core is synchronous' },
      ]),
    );
  none([...inSources, ...anywhere.filter((line) => !line.startsWith('test/tidy')), ...waiting]);
});

test('no text mentions trackers, machine-specific paths or unfinished work', () => {
  const texts = listFiles('.', (name) => /\.(?:ts|md|proto|sh|service|yaml|json)$/.test(name))
    .concat(['Makefile', 'bin/holdfast'].filter((path) => existsSync(join(root, path))))
    .filter((path) => !path.startsWith('test/tidy') && path !== 'package-lock.json');
  none(texts.flatMap((path) => hits(path, readFileSync(join(root, path), 'utf8'), bannedText)));
});

test('identifiers use standard terms', () => {
  none(sources.flatMap(({ path, code }) => nonstandardNames(path, code)));
});

test('numeric constants are in CONSTANT_CASE', () => {
  none(everything.flatMap(({ path, code }) => lowerCaseConstants(path, code)));
});

test('every file starts with a header comment', () => {
  const silent = everything.filter(({ text }) => !/^(?:#!.*\n)?\/(?:\*\*|\/)/.test(text));
  none(silent.map(({ path }) => `${path} has no header`));
});

test(`no line is longer than ${MAX_COLUMNS} columns`, () => {
  const wide = everything.flatMap((file) =>
    file.lines.flatMap((line, index) =>
      [...line].length > MAX_COLUMNS && !unbreakable.test(line)
        ? [`${file.path}:${index + 1} ${[...line].length} columns`]
        : [],
    ),
  );
  none(wide);
});

/** The rules that apply to a file: its own, then those of the directories above it. */
function rulesFor(path: string): Rule[] {
  const inner = path.slice('src/'.length);
  return rules
    .filter((rule) => isWithin(inner, rule.path))
    .sort((a, b) => b.path.length - a.path.length);
}

function allowed(file: SourceFile, item: Import, applicable: readonly Rule[]): boolean {
  const target = item.file === null ? item.specifier : item.file.replace(/^src\//, '');
  const home = file.path.slice('src/'.length).split('/')[0] ?? '';
  const adapter = rules.find(
    (rule) => rule.adapter === true && isWithin(target, rule.path) && !applicable.includes(rule),
  );
  if (adapter === undefined && item.file?.startsWith(`src/${home}/`)) return true;
  const may = [...everywhere, ...applicable.flatMap((rule) => rule.may)];
  return may.some((grant) => {
    const [name, typesOnly] = grant.startsWith('type ') ? [grant.slice(5), true] : [grant, false];
    if (typesOnly && !item.typeOnly) return false;
    if (name === '*') return true;
    return isWithin(target, name) && (adapter === undefined || isWithin(name, adapter.path));
  });
}

function isWithin(path: string, place: string): boolean {
  return path === place || path.startsWith(`${place}/`);
}

function hits(path: string, text: string, rules: readonly Banned[]): string[] {
  const inner = path.replace(/^src\//, '');
  return rules
    .filter(
      ({ except }) => !except.some((place) => inner === place || inner.startsWith(`${place}/`)),
    )
    .flatMap(({ pattern, why }) => {
      const match = pattern.exec(text);
      if (match === null) return [];
      const line = text.slice(0, match.index).split('\n').length;
      return [`${path}:${line} ${match[0].trim()} (${why})`];
    });
}
