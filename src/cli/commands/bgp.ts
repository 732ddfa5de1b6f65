/** `holdfast bgp`: the peers, and the sessions of all members. */

import {
  type OutputOptions,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { registerBgpPeers } from '../bgp-peers.ts';
import { bgpText } from '../bgp-text.ts';

const noPeers = 'no BGP peers are configured; add one with `holdfast bgp peer add`\n';

export const registerBgp: Register = (program, context) => {
  const command = program.command('bgp').description('manage BGP peers and show their sessions');

  withOutput(command.command('status').description('show the BGP sessions of all members')).action(
    async (options: OutputOptions) => {
      const { bgp } = await withAgent(context, options, (agent) =>
        agent.status({ linearizable: false }),
      );
      const text = bgp === undefined ? noPeers : bgpText(bgp, context.clock.wallNow());
      print(context, options, bgp ?? { sessions: [], unknownMembers: [] }, text);
    },
  );
  registerBgpPeers(command, context);
};
