/**
 * Logs `host.gone` once for each backend host that has not responded for so long that its
 * established connections are given up.
 */
import type { Logger } from '../base/log.ts';
import type { FrontendReport } from './worker/protocol.ts';

export class GoneHosts {
  readonly #log: Logger;
  #addresses: ReadonlySet<string> = new Set();

  constructor(log: Logger) {
    this.#log = log;
  }

  /**
   * @param dead the addresses of the members that the leader already counts as gone, which it can
   *   find out sooner than the health checks
   */
  follow(reports: Iterable<Pick<FrontendReport, 'backends'>>, dead: ReadonlySet<string>): void {
    const addresses = new Set<string>();
    for (const { backends } of reports) {
      for (const { name, address, gone, silent } of backends) {
        const isKnown = this.#addresses.has(address);
        const isGone = dead.has(address) || (silent === true && (gone || isKnown));
        if (!isGone || addresses.has(address)) continue;
        addresses.add(address);
        if (!isKnown) this.#log.warn('host.gone', { name });
      }
    }
    this.#addresses = addresses;
  }
}
