/**
 * Entry point of the standby thread, which renews the lease when the agent's main thread is late.
 * Its heap holds nothing that grows with the configuration, so neither the main thread's work nor
 * its garbage collection delays it.
 */
import { randomInt } from 'node:crypto';
import { Socket } from 'node:net';
import { parentPort } from 'node:worker_threads';
import { defined } from '../base/assert.ts';
import { systemClock } from '../base/clock.ts';
import { prng } from '../base/prng.ts';
import { StandbyRenewer } from '../cluster/standby/renewer.ts';
import { SharedLease } from '../cluster/standby/shared-lease.ts';
import { fenceRenewer } from '../linux/fence/fence-handles.ts';
import { rawNow } from '../linux/process/clock.ts';
import { takeStandbyPriority } from '../linux/process/priority.ts';
import { lowerTcpDelays } from '../linux/sockets/tcp-options.ts';
import { StandbyLinks } from '../rpc/standby/links.ts';
import { NodeTls } from '../rpc/tls/material.ts';
import type { StandbyReport, StandbyStart, ToStandby } from './protocol.ts';

const port = defined(parentPort, 'the main thread');

function report(connected: number): void {
  port.postMessage({ connected } satisfies StandbyReport);
}

port.once('message', ({ memory, fence, material }: StandbyStart) => {
  const clock = systemClock(rawNow);
  const tls = new NodeTls(material, (socket) => void lowerTcpDelays(socket));
  const links = new StandbyLinks({
    tls,
    clock,
    random: prng(randomInt(2 ** 47)),
    deliver: (message) => renewer.receive(message),
    onChange: report,
  });
  const renewer: StandbyRenewer = new StandbyRenewer({
    selfId: material.nodeId,
    clock,
    shared: new SharedLease(memory),
    send: (message) => links.send(message),
    renewFence: fenceRenewer(fence),
  });
  port.on('message', (message: ToStandby) => {
    if (message.kind === 'mandate') renewer.setMandate(message.mandate);
    else if (message.kind === 'peers') links.setPeers(message.peers);
    else if (message.kind === 'material') tls.update(message.material);
    else links.accept(new Socket({ fd: message.fd, readable: true, writable: true }));
  });
  takeStandbyPriority();
  report(0);
});
