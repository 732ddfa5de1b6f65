/**
 * What a page tells its readers to type, typed on real hosts: lines of its code blocks that begin
 * with a host's prompt, `node1# …` or `worker1# …`. Only the network's addresses, the kind of
 * processors and what `init` made up are filled in; whatever is not ours (kubeadm, say) is left
 * out.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import type { Booted } from '../lab/harness/booted.ts';

export interface TypedLine {
  /** As in the prompt: `node1`. */
  readonly host: string;
  readonly line: string;
}

const block = /^```[^\n]*\n([\s\S]*?)^```/gm;
const ours = /(?:^|[ /])holdfast/;

/** @param page from the project's root */
export function typedLines(page: string): readonly TypedLine[] {
  const text = readFileSync(join(root, page), 'utf8');
  const lines = [...text.matchAll(block)].flatMap(([, inside = '']) => inside.split('\n'));
  return lines.flatMap((each) => {
    const [, host, line] = /^((?:node|worker)\d)# (.*)$/.exec(each) ?? [];
    return host === undefined || line === undefined || !ours.test(line) ? [] : [{ host, line }];
  });
}

/** The pages' network, and the lab's. */
const pagesNetwork = /\b10\.0\.0\.(?=\d)/g;
const labNetwork = '10.77.0.';

export class Typist {
  readonly #hosts: Map<string, Booted>;
  readonly #folder: string;
  #token = '';
  #caHash = '';

  /**
   * @param folder where the packages are, which people type beside
   * @param worker a host that is to be no member
   */
  constructor(hosts: readonly Booted[], folder: string, worker?: Booted) {
    this.#hosts = new Map(hosts.map((host, i) => [`node${i + 1}`, host]));
    if (worker !== undefined) this.#hosts.set('worker1', worker);
    this.#folder = folder;
  }

  /** Returns what was printed; fails where the command does. */
  async type({ host, line }: TypedLine): Promise<string> {
    const booted = this.#hosts.get(host);
    if (booted === undefined) throw new Error(`the page speaks of ${host}, which does not exist`);
    const filled = line
      .replaceAll(pagesNetwork, labNetwork)
      .replace('_amd64.deb', process.arch === 'arm64' ? '_arm64.deb' : '_amd64.deb')
      .replace('--token …', `--token ${this.#token}`)
      .replace('--ca-hash sha256:…', `--ca-hash ${this.#caHash}`);
    const said = await booted.sh(`cd '${this.#folder}' && ${filled}`);
    const [, token, caHash] = /--token (\S+) --ca-hash (\S+)/.exec(said) ?? [];
    this.#token = token ?? this.#token;
    this.#caHash = caHash ?? this.#caHash;
    return said;
  }
}
