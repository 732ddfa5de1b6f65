/** The committed eBPF bytecode matches its C sources, and the build rejects unloadable code. */
import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { compile, generatedPath, listSources } from '../../packaging/bpf/compile.ts';

function compileText(text: string): string {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-bpf-'));
  try {
    writeFileSync(join(directory, 'test.bpf.c'), text);
    return compile(join(directory, 'test.bpf.c'));
  } finally {
    rmSync(directory, { recursive: true });
  }
}

test('the generated eBPF modules are up to date', () => {
  const sources = listSources();
  assert.notEqual(sources.length, 0);
  for (const source of sources) {
    const path = generatedPath(source);
    assert.ok(readFileSync(path, 'utf8') === compile(source), `${path} is stale: npm run bpf`);
  }
});

test('the build rejects a narrow store to the stack', () => {
  const text = 'int f(void) { volatile int x = 1; return x; }';
  assert.throws(() => compileText(text), /f stores less than 64 bits/);
});

test('the build rejects global variables and calls, which the loader cannot link', () => {
  assert.throws(() => compileText('int x; int f(void) { return x; }'), /x, which is not a map/);
  assert.throws(() => compileText('int g(void); int f(void) { return g(); }'), /not a map/);
});

test('the build rejects atomic operations that Linux 5.10 lacks', () => {
  const text = 'long f(long *x) { return __sync_fetch_and_add(x, 1); }';
  assert.throws(() => compileText(text), /use atomic_add/);
});
