/** Entry point of the BGP process, a child of each agent that has BGP peers. */

import { type Clock, systemClock } from '../../base/clock.ts';
import { unnumberedInterface } from '../../base/interface-selector.ts';
import { prng } from '../../base/prng.ts';
import { readBgpPassword } from '../../config/bgp-password.ts';
import { rawNow } from '../../linux/process/clock.ts';
import { endWithParent } from '../../linux/process/node-child.ts';
import { takeRaisedPriority } from '../../linux/process/priority.ts';
import { BfdSockets } from '../../linux/sockets/bfd-sockets.ts';
import { connectBgp } from '../../linux/sockets/bgp-connection.ts';
import { RouterDiscovery } from '../../linux/sockets/router-discovery.ts';
import { ignoreStopSignals, parentChannel } from '../../process/parent.ts';
import { BgpDaemon } from './daemon.ts';
import type { FromBgp, ToBgp } from './protocol.ts';

/**
 * Wraps a clock so that pending input is read before a timer's callback runs. If this process wakes
 * late, a packet that arrived in time is then handled first, and cancels the timeout.
 */
function inputFirst(clock: Clock): Clock {
  return {
    ...clock,
    after(delayMs, callback) {
      let immediate: NodeJS.Immediate | undefined;
      const timer = clock.after(delayMs, () => {
        immediate = setImmediate(callback);
      });
      return {
        cancel() {
          timer.cancel();
          clearImmediate(immediate);
        },
      };
    },
  };
}

function main(): void {
  // This process is killed when the agent dies, so that the kernel closes the sessions at once.
  endWithParent();
  takeRaisedPriority();
  const clock = inputFirst(systemClock(rawNow));
  const random = prng(crypto.getRandomValues(Buffer.alloc(4)).readUInt32BE(0));
  const bfd = new BfdSockets();
  const routers = new RouterDiscovery();
  const parent = parentChannel<ToBgp, FromBgp>();
  const daemon = new BgpDaemon({
    clock,
    random,
    network: {
      connect(peer, events) {
        const password = peer.passwordFile && readBgpPassword(peer.passwordFile);
        const link = unnumberedInterface(peer.address);
        const address = link === null ? peer.address : routers.find(link);
        return connectBgp(clock, { ...peer, address }, password, events);
      },
      openBfd: (peer, localAddress, onPacket) => bfd.open(peer, localAddress, onPacket),
    },
    send: parent.send,
  });
  parent.onMessage((message) => {
    daemon.handle(message);
    if (message.kind === 'stop') clock.after(daemon.closeDelayMs, () => process.exit(0));
  });
  process.on('disconnect', () => process.exit(0));
  ignoreStopSignals();
}

main();
