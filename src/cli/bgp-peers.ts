/** `holdfast bgp peer add|remove|list`: the routers in the spec. */
import type { Command } from 'commander';
import { OperatingError } from '../base/errors.ts';
import {
  type Context,
  type OutputOptions,
  print,
  withAgent,
  withOutput,
} from '../cli-common/context.ts';
import {
  type PeerOptions,
  peerAddressValue,
  peersFrom,
  withPeerFlags,
  withPeers,
} from '../cli-common/routing-flags.ts';
import { type EditOptions, editSpec, localSpec } from '../cli-common/spec-change.ts';
import type { SpecEdit } from '../cli-common/spec-edit.ts';
import { table } from '../cli-common/table.ts';
import { joined, listed, namesValue } from '../cli-common/values.ts';
import { type BgpPeerSpec, peerScope } from '../cluster/spec/routing.ts';
import { selectorValues } from './selector-flags.ts';

interface AddOptions extends EditOptions, PeerOptions {
  readonly host?: string;
  readonly nodeSelector?: readonly string[];
  readonly name?: string;
}

export function registerBgpPeers(bgp: Command, context: Context): void {
  const peer = bgp.command('peer').description('manage BGP peers: add, remove, list');

  withPeerFlags(withOutput(peer.command('add').description('add BGP peers')))
    .argument('<addresses...>', 'router addresses, gateway, gateway6 or interface:NAME')
    .option('--name <name>', 'name by which pools can refer to the peer')
    .option('--host <name>', 'only for this member; repeatable (default: all)', joined)
    .option('--node-selector <selector>', 'for Nodes with these labels; repeatable', listed)
    .option('--dry-run', 'show what would change, and change nothing')
    .action(async (addresses: string[], options: AddOptions) => {
      const hosts = options.host === undefined ? [] : namesValue('--host', options.host);
      const nodeSelectors = selectorValues('--node-selector', options.nodeSelector);
      const peers = peersFrom(addresses, options).map((each) => ({
        ...(options.name && { name: options.name }),
        ...each,
        hosts,
        ...(nodeSelectors.length > 0 && { nodeSelectors }),
      }));
      await editSpec(context, options, (spec) => withPeers(spec, peers));
    });

  withOutput(peer.command('remove').description('remove a BGP peer from all hosts'))
    .argument('<address>')
    .option('--yes', 'confirm: the router loses its routes to the VIPs')
    .option('--dry-run', 'show what would change, and change nothing')
    .action(async (address: string, options: EditOptions) => {
      await editSpec(context, options, removePeer(peerAddressValue(address)));
    });

  withOutput(peer.command('list').description('list the configured BGP peers')).action(
    async (options: OutputOptions) => {
      const spec = await withAgent(context, options, localSpec);
      const peers = spec.bgp?.peers ?? [];
      print(context, options, { peers }, peerTable(peers));
    },
  );
}

function removePeer(address: string): SpecEdit {
  return ({ bgp, ...spec }) => {
    const known = bgp?.peers ?? [];
    const peers = known.filter((peer) => peer.address !== address);
    if (peers.length < known.length)
      return { ...spec, ...(peers.length > 0 && { bgp: { peers } }) };
    throw new OperatingError({
      code: 'peer-unknown',
      message: `there is no BGP peer ${address}`,
      hint: 'see `holdfast bgp peer list`; delete a BGPPeer with kubectl',
    });
  };
}

function peerTable(peers: readonly BgpPeerSpec[]): string {
  return table(
    ['peer', 'peer as', 'local as', 'hosts', 'bfd', 'graceful restart', 'password file'],
    peers.map((peer) => [
      peer.name === undefined ? peer.address : `${peer.address} (${peer.name})`,
      String(peer.peerAs),
      String(peer.localAs),
      peerScope(peer).join(', ') || 'all',
      peer.bfd === undefined ? 'off' : `${peer.bfd.multiplier} × ${peer.bfd.intervalMs}ms`,
      peer.gracefulRestart ? 'on' : 'off',
      peer.passwordFile ?? '',
    ]),
  );
}
