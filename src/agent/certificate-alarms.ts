/** Members that were let in by their key, because their certificate fails on time alone. */
import type { Logger } from '../base/log.ts';
import type { NodeId } from '../raft/types.ts';

export class CertificateAlarms {
  readonly #log: Logger;
  readonly #sentences = new Map<NodeId, string>();

  constructor(log: Logger) {
    this.#log = log;
  }

  /** @param member what to call the member of this id */
  note(id: NodeId, member: string, time: string): void {
    const sentence =
      `the certificate of ${member} is ${time}: accepted by its public key`;
    if (this.#sentences.get(id) === sentence) return;
    this.#sentences.set(id, sentence);
    this.#log.warn('certificate.out-of-time', { member, time });
  }

  /** Sentences for status. */
  list(): readonly string[] {
    return [...this.#sentences.values()];
  }
}
