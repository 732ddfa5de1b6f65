/**
 * The nftables rules that give a refused connection another backend. This module only builds text.
 *
 * A server that has just stopped still gets its share of new connections, and its host answers each
 * SYN with a reset. NAT cannot send that SYN to another backend afterwards. So these rules drop the
 * reset. The client then retransmits its SYN a second later, and that SYN is balanced afresh.
 *
 * That works because conntrack deletes a connection whose first reply is a reset. The reset then
 * has the conntrack status `dying`, by which the rules tell it from the reset of an established
 * connection.
 *
 * The rules run after the reply's source has been translated back to the frontend's address. Each
 * frontend that retries has one rule, which only such resets reach. When the rule's counter rises,
 * the agent looks for the backend that refuses (lb/kernel/refusals.ts).
 */
import type { FrontendEndpoint } from '../../lb/ports.ts';

/** The chain with a {@link retryRule} for each frontend. */
export const RETRY_CHAIN = 'retried';

/** After `srcnat` (100), where the kernel restores a reply's source. */
const PRIORITY = 101;

const IS_REFUSAL = 'tcp flags & rst == rst ct direction reply ct status dnat ct status dying';

export function retryRule({ address, port }: FrontendEndpoint, counter: string): string {
  const ip = address.includes(':') ? 'ip6' : 'ip';
  return `${ip} saddr ${address} tcp sport ${port} counter name "${counter}" drop`;
}

/**
 * The chains that catch the resets, for use in a table's body. They are on two hooks, because a
 * reset for a client on this host passes `input`, and a reset for any other client passes
 * `postrouting`.
 *
 * @param leaving a further condition that resets must meet if they leave this host
 */
export function retryChains(leaving?: string): string {
  const isLeavingRefusal = leaving === undefined ? IS_REFUSAL : `${IS_REFUSAL} ${leaving}`;
  return `  chain ${RETRY_CHAIN} {
  }
  chain retry_input {
    type filter hook input priority ${PRIORITY}; policy accept;
    ${IS_REFUSAL} goto ${RETRY_CHAIN}
  }
  chain retry_postrouting {
    type filter hook postrouting priority ${PRIORITY}; policy accept;
    ${isLeavingRefusal} goto ${RETRY_CHAIN}
  }
`;
}
