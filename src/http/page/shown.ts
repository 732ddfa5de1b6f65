/** The input of the page's sections. */
import type { StatusDocument } from '../../cluster/status/document.ts';
import type { RateOf } from './rates.ts';

export interface Shown {
  readonly document: StatusDocument;
  readonly rateOf: RateOf;
  /** The current time in ms since 1970, from which the page computes how long ago things were. */
  readonly wallNowMs: number;
  /**
   * Returns the URL of the status page of the member at this `host:port`, or null if that page
   * cannot be opened from another host.
   */
  readonly pageAt: (address: string) => string | null;
}
