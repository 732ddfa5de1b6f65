/** Remembers the steps that have passed, so that an interrupted or failed run can resume. */
import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';

export interface Pass {
  readonly commit: string;
  readonly seconds: number;
}

interface Saved {
  readonly steps?: Readonly<Record<string, Pass>>;
}

export class Journal {
  readonly #path: string;
  readonly #passed: Map<string, Pass>;

  constructor(path: string) {
    const saved = existsSync(path) ? (JSON.parse(readFileSync(path, 'utf8')) as Saved) : {};
    this.#path = path;
    this.#passed = new Map(Object.entries(saved.steps ?? {}));
  }

  get passed(): ReadonlyMap<string, Pass> {
    return this.#passed;
  }

  add(step: string, pass: Pass): void {
    this.#passed.set(step, pass);
    const saved: Saved = { steps: Object.fromEntries(this.#passed) };
    mkdirSync(dirname(this.#path), { recursive: true });
    writeFileSync(`${this.#path}.new`, JSON.stringify(saved), { flush: true });
    renameSync(`${this.#path}.new`, this.#path);
  }

  /** One line for each commit, with the number and the duration of the steps that passed on it. */
  summary(): string {
    const byCommit = Map.groupBy(this.#passed.values(), ({ commit }) => commit);
    const lines = [...byCommit].map(([commit, passes]) => {
      const seconds = passes.reduce((sum, pass) => sum + pass.seconds, 0);
      return `${commit}: ${passes.length} passed in ${seconds} s`;
    });
    return lines.join('\n');
  }

  clear(): void {
    this.#passed.clear();
    rmSync(this.#path, { force: true });
  }
}

/** The commit of a work tree, with `-dirty` if tracked files differ from it. */
export function commitOf(directory: string): string {
  const args = ['-C', directory, 'describe', '--always', '--dirty', '--exclude=*'];
  const { status, stdout } = spawnSync('git', args, { encoding: 'utf8' });
  return status === 0 ? stdout.trim() : 'no commit';
}
