/**
 * Whether a table still has the rules that its writer gave it. Other programs may delete or flush
 * all or part of it. The rules are counted at most once per generation of the ruleset.
 */

import { OperatingError } from '../../base/errors.ts';
import { NFTA_RULE_TABLE } from '../constants.ts';
import { attribute, cString } from '../netlink/message.ts';
import type { NetlinkSocket } from '../netlink/socket.ts';
import { NftFamily, querySocket, rulesetNumber } from './nft.ts';

/** linux/netfilter/nf_tables.h */
const NFT_MSG_GETRULE = (10 << 8) | 7;

export class TableCheck {
  readonly #family: NftFamily;
  readonly #name: string;
  readonly #socket: NetlinkSocket | undefined;
  #isExpected: ((rules: number) => boolean) | null = null;
  #last: { readonly generation: number; readonly isIntact: boolean } | null = null;

  /** @param socket by default, that of the caller's network namespace */
  constructor(family: NftFamily, name: string, socket?: NetlinkSocket) {
    this.#family = family;
    this.#name = name;
    this.#socket = socket;
  }

  /** The table has been written with this many rules. A function is called at each count. */
  expect(rules: number | (() => number)): void {
    this.#isExpected = (found) => found === (typeof rules === 'number' ? rules : rules());
    this.#last = null;
  }

  /** Like {@link expect}, but rules that another program adds are no damage. */
  expectAtLeast(rules: number): void {
    this.#isExpected = (found) => found >= rules;
    this.#last = null;
  }

  /** Expects as many rules as the table has now, and returns that number. */
  expectCurrent(): number {
    const socket = this.#socket ?? querySocket();
    const generation = rulesetNumber(socket);
    const rules = this.#count(socket);
    this.expect(rules);
    this.#last = { generation, isIntact: true };
    return rules;
  }

  /** The table's contents are unknown: it is neither intact nor damaged. */
  forget(): void {
    this.#isExpected = null;
    this.#last = null;
  }

  /** Whether the table is intact. None of the writer's own transactions may be in progress. */
  verify(): boolean {
    if (this.#isExpected === null) return false;
    try {
      const socket = this.#socket ?? querySocket();
      const generation = rulesetNumber(socket);
      if (generation !== this.#last?.generation) {
        this.#last = { generation, isIntact: this.#isExpected(this.#count(socket)) };
      }
      return this.#last.isIntact;
    } catch (error) {
      if (!(error instanceof OperatingError)) throw error;
      // A failed query is no evidence of damage, and must not cost the VIPs.
      return false;
    }
  }

  /** Whether {@link verify} has found the wrong number of rules. Makes no system call. */
  get isDamaged(): boolean {
    return this.#last?.isIntact === false;
  }

  /** A missing table has none. */
  #count(socket: NetlinkSocket): number {
    const payload = Buffer.concat([
      Uint8Array.of(NftFamily[this.#family], 0, 0, 0),
      attribute(NFTA_RULE_TABLE, cString(this.#name)),
    ]);
    const what = `list the rules of ${this.#name}`;
    return socket.dumpAs({ type: NFT_MSG_GETRULE, payload, what }, () => null).length;
  }
}

/** The number of rules in a table's body, where each is a line that is indented by four spaces. */
export function rulesIn(body: string): number {
  return body.match(/^ {4}(?!type )\S/gm)?.length ?? 0;
}
