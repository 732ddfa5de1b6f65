/**
 * Finds out which frontends and members the previous agent's `relay` data path served, by reading
 * the nftables rules that it left. A starting agent needs this so that its fence lets that traffic
 * pass from the beginning. Otherwise the relayed connections to this host's backend would stall
 * until the agent has loaded the cluster state.
 */
import { spawnSync } from 'node:child_process';
import type { Relayed } from '../fence/host-fence.ts';
import { tableExists } from '../nftables/nft.ts';
import { RELAY_TABLE } from './rules.ts';

/** Elements as `nft --json` lists them: a MAC, or an address, protocol and port. */
type Element = string | { readonly concat: readonly [string, string, number] };

interface Listing {
  readonly nftables: readonly {
    readonly set?: { readonly name: string; readonly elem?: readonly Element[] };
  }[];
}

export function formerRelay(): Relayed {
  const listing = tableExists('inet', RELAY_TABLE) ? listed() : null;
  const elementsOf = (name: string): readonly Element[] =>
    listing?.nftables.find(({ set }) => set?.name === name)?.set?.elem ?? [];
  const ends = [...elementsOf('ends4'), ...elementsOf('ends6')];
  return {
    vips: new Set(ends.flatMap((end) => (typeof end === 'string' ? [] : [end.concat[0]]))),
    macs: new Set(elementsOf('members').filter((mac) => typeof mac === 'string')),
  };
}

/**
 * Reads the relay's table with nft. Null if that fails, in which case the local backend's
 * connections stall until the cluster state is loaded.
 */
function listed(): Listing | null {
  const argv = ['--json', 'list', 'table', 'inet', RELAY_TABLE];
  const { status, stdout } = spawnSync('nft', argv, { encoding: 'utf8' });
  return status === 0 ? (JSON.parse(stdout) as Listing) : null;
}
