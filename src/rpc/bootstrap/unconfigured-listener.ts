/**
 * Listens on the members' port while `holdfast bootstrap` waits and this host is not a member yet.
 * It answers the probes of other hosts that run `bootstrap`, and nothing else.
 */
import type { TLSSocket } from 'node:tls';
import type { Clock } from '../../base/clock.ts';
import { silentLogger } from '../../base/log.ts';
import type { UnconfiguredPeer } from '../../cluster/membership/formation.ts';
import { createCa } from '../../pki/issue.ts';
import type { HostPort } from '../address.ts';
import { type Listener, openListener } from '../listener.ts';
import { Refusals } from '../refusals.ts';
import { defaultGateLimits } from '../tls/handshake-gate.ts';
import { NodeTls } from '../tls/material.ts';
import { type BootstrapService, serveBootstrap } from './server.ts';

export async function listenUnconfigured(
  at: HostPort,
  self: UnconfiguredPeer,
  key: string,
  clock: Clock,
): Promise<Listener> {
  // TLS needs a certificate, although no client verifies this one.
  const keys = await createCa({ clusterName: 'unconfigured', wallNowMs: clock.wallNow() });
  const service: BootstrapService = { key: async () => key, reply: async () => self };
  const refuse = (socket: TLSSocket): void => void socket.destroy();
  return openListener({
    ...at,
    clock,
    tls: new NodeTls({ ...keys, caCertificate: keys.certificate, clusterId: '', nodeId: '' }),
    gate: defaultGateLimits,
    refusals: new Refusals(clock, silentLogger, 'rpc.refused'),
    membershipOf: () => ({ kind: 'removed' }),
    onMember: refuse,
    onJoiner: refuse,
    onAsker: refuse,
    onBootstrap: (socket) => void serveBootstrap(socket, service, clock),
  });
}
