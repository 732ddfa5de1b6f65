/**
 * Runs the commands of a documentation page on booted hosts: the lines of its code blocks that
 * begin with a prompt, `node1# …` or `worker1# …`. Only the addresses, the CPU architecture and the
 * secrets that `init` printed are filled in.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import type { Booted } from '../lab/harness/booted.ts';
import type { RunOptions } from '../lab/harness/shell.ts';

export interface TypedLine {
  /** As in the prompt: `node1`. */
  readonly host: string;
  readonly line: string;
}

const block = /^```[^\n]*\n([\s\S]*?)^```/gm;
const ours = /(?:^|[ /])holdfast/;

/** A recipe ends with this section, which starts from other hosts than the sections before it. */
const existingCluster = /^## Existing cluster/m;

/** The commands that concern Holdfast, without those of kubeadm and other tools. */
export function typedLines(page: string): readonly TypedLine[] {
  return promptLines(page).filter(({ line }) => ours.test(line));
}

/**
 * The page's commands, except those for an existing cluster.
 * @param page relative to the project's root
 */
export function promptLines(page: string): readonly TypedLine[] {
  return promptLinesIn(readFileSync(join(root, page), 'utf8').split(existingCluster)[0] ?? '');
}

/** The text of a recipe's section for an existing cluster. */
export function existingClusterSection(page: string): string {
  const [, section] = readFileSync(join(root, page), 'utf8').split(existingCluster);
  if (section === undefined) throw new Error(`${page} has no section for an existing cluster`);
  return section;
}

export function promptLinesIn(text: string): readonly TypedLine[] {
  const lines = [...text.matchAll(block)].flatMap(([, inside = '']) => inside.split('\n'));
  return lines.flatMap((each) => {
    const [, host, line] = /^((?:node|worker)\d)# (.*)$/.exec(each) ?? [];
    return host === undefined || line === undefined ? [] : [{ host, line }];
  });
}

/** The pages' network, and the lab's. */
const pagesNetwork = /\b10\.0\.0\.(?=\d)/g;
const labNetwork = '10.77.0.';

export function withLabAddresses(text: string): string {
  return text.replaceAll(pagesNetwork, labNetwork);
}

export class Typist {
  readonly #hosts: Map<string, Booted>;
  readonly #folder: string;
  #token = '';
  #caHash = '';

  /**
   * @param folder the working directory, which contains the packages
   * @param worker a host that does not become a member
   */
  constructor(hosts: readonly Booted[], folder: string, worker?: Booted) {
    this.#hosts = new Map(hosts.map((host, i) => [`node${i + 1}`, host]));
    if (worker !== undefined) this.#hosts.set('worker1', worker);
    this.#folder = folder;
  }

  /** Returns what was printed; fails where the command does. */
  async type({ host, line }: TypedLine, options: RunOptions = {}): Promise<string> {
    const booted = this.#hosts.get(host);
    if (booted === undefined) throw new Error(`the page speaks of ${host}, which does not exist`);
    const filled = withLabAddresses(line)
      .replace('_amd64.deb', process.arch === 'arm64' ? '_arm64.deb' : '_amd64.deb')
      .replace('--token …', `--token ${this.#token}`)
      .replace('--ca-hash sha256:…', `--ca-hash ${this.#caHash}`);
    const said = await booted.must(['sh', '-c', `cd '${this.#folder}' && ${filled}`], options);
    const [, token, caHash] = /--token (\S+) --ca-hash (\S+)/.exec(said) ?? [];
    this.#token = token ?? this.#token;
    this.#caHash = caHash ?? this.#caHash;
    return said;
  }
}
