/** A cluster on loopback for the `rpc` tests: a real CA, real TLS, inboxes in place of nodes. */

import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { defined } from '../../../src/base/assert.ts';
import { type Clock, systemClock } from '../../../src/base/clock.ts';
import { OperatingError } from '../../../src/base/errors.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import type { Control } from '../../../src/cluster/control.ts';
import type { Operations } from '../../../src/cluster/operations.ts';
import type { PeerAddress } from '../../../src/cluster/ports.ts';
import { certificateSigner, loadCa } from '../../../src/pki/ca.ts';
import { inspectNodeCertificate, parseCertificates } from '../../../src/pki/inspect.ts';
import {
  createCa,
  createKey,
  createRequest,
  issueNodeCertificate,
  type KeyedCertificate,
} from '../../../src/pki/issue.ts';
import type { Heartbeat, Message } from '../../../src/raft/message.ts';
import { operationsBy } from '../../../src/rpc/admin/operations.ts';
import { Rpc, type RpcOptions } from '../../../src/rpc/server.ts';
import { PREFLIGHT_TIMEOUT_MS } from '../../../src/rpc/tls/client.ts';
import type { TlsMaterial } from '../../../src/rpc/tls/material.ts';
import type { MembershipStatus } from '../../../src/rpc/tls/peer-identity.ts';

export const clusterId = 'c-1';

/** Operations of which each test fills in what it needs. */
export function operationsOf(given: Partial<Control>): Control {
  const missing = operationsBy(async (name) => {
    throw new OperatingError({ code: 'not-in-this-test', message: `${name} does not exist` });
  });
  return { requireLeader: () => undefined, ...missing, ...given };
}

export function notLeader(leader: { id: string } | null): OperatingError {
  return new OperatingError({
    code: 'not-leader',
    message: 'this node is not the leader',
    facts: { leader: leader === null ? null : { ...leader, name: leader.id, address: '' } },
  });
}

export interface TestNode {
  readonly id: string;
  readonly rpc: Rpc;
  readonly peer: PeerAddress;
  readonly material: TlsMaterial;
  readonly inbox: Message[];
  readonly alarms: string[];
  readonly unreachable: string[];
  readonly snapshots: [id: string, ok: boolean][];
  readonly socketPath: string;
  /** Resolves with the first message, old or new, that `wanted` accepts. */
  next(wanted: (message: Message) => boolean): Promise<Message>;
}

export interface NodeInit {
  readonly id: string;
  readonly material?: TlsMaterial;
  readonly operations?: Partial<Operations>;
  /** The handlers for forwarded requests; the same operations by default. */
  readonly forwarded?: Partial<Operations>;
  readonly apiServers?: RpcOptions['apiServers'];
  readonly membershipOf?: (id: string) => MembershipStatus;
  readonly listenPort?: number;
  readonly clock?: Clock;
  readonly wallOffsetMs?: number;
  readonly peerOf?: NonNullable<RpcOptions['local']>['peerOf'];
  readonly gate?: RpcOptions['gate'];
  readonly onStandby?: RpcOptions['onStandby'];
  readonly confirmBackers?: RpcOptions['confirmBackers'];
  readonly onRemovalNotice?: RpcOptions['onRemovalNotice'];
  /** Gets each message at once. */
  readonly deliver?: (message: Message) => void;
}

/** All nodes of one test; `close` ends them and removes what they wrote. */
export class TestCluster {
  readonly ca: KeyedCertificate;
  readonly nodes = new Map<string, TestNode>();
  readonly folder = mkdtempSync(join(tmpdir(), 'holdfast-rpc-'));

  constructor(ca: KeyedCertificate) {
    this.ca = ca;
  }

  static async create(): Promise<TestCluster> {
    return new TestCluster(await createCa({ clusterName: 'test', wallNowMs: Date.now() }));
  }

  material(id: string, change: { wallNowMs?: number; clusterId?: string } = {}) {
    return materialOf(this.ca, id, change);
  }

  /** As a voter issues it to a host that it admits, which lets the host connect while unknown. */
  async endorsedMaterial(nodeId: string, voter: TestNode): Promise<TlsMaterial> {
    const material = await this.material(nodeId);
    const csr = await createRequest({ key: material.key, name: nodeId });
    const signer = certificateSigner(loadCa({ ...this.ca, wallNowMs: Date.now() }), systemClock(), {
      endorser: { id: voter.id, key: voter.material.key, endorsement: '' },
      checkClock: () => undefined,
    });
    const admits = { publicKeyHash: peerOf(material, '').publicKeyHash, joinsAs: 'voter' } as const;
    const request = { csr, clusterId, nodeId, name: nodeId, admits };
    return { ...material, certificate: await signer.sign(request) };
  }

  async start(init: NodeInit): Promise<TestNode> {
    const material = init.material ?? (await this.material(init.id));
    const socketPath = join(this.folder, `${init.id}.sock`);
    const inbox: Message[] = [];
    const alarms: string[] = [];
    const unreachable: string[] = [];
    const snapshots: [string, boolean][] = [];
    const waiting = new Set<(message: Message) => void>();
    const clock = init.clock ?? shiftedClock(init.wallOffsetMs ?? 0);
    const options = (port: number): RpcOptions => ({
      listen: { host: '127.0.0.1', port },
      advertise: `127.0.0.1:${port}`,
      material,
      clock,
      random: prng(1),
      log: silentLogger,
      membershipOf: init.membershipOf ?? ((id) => this.membershipOf(id)),
      operations: operationsOf(init.operations ?? {}),
      forwarded: operationsOf(init.forwarded ?? init.operations ?? {}),
      apiServers: init.apiServers ?? (() => ({ members: [], ports: [] })),
      local: {
        path: socketPath,
        peerOf: init.peerOf ?? (() => ({ uid: 0, access: 'all' })),
        gid: null,
      },
      deliver: (message) => {
        init.deliver?.(message);
        inbox.push(message);
        for (const each of waiting) each(message);
      },
      onUnreachable: (id) => unreachable.push(id),
      onSnapshotResult: (id, ok) => snapshots.push([id, ok]),
      onTimeAlarm: (id, time) => alarms.push(`${id} ${time}`),
      ...(init.onStandby && { onStandby: init.onStandby }),
      ...(init.confirmBackers && { confirmBackers: init.confirmBackers }),
      ...(init.onRemovalNotice && { onRemovalNotice: init.onRemovalNotice }),
      ...(init.gate === undefined ? {} : { gate: init.gate }),
    });
    // The port must be known before the node is built, because it advertises it.
    const rpc = new Rpc(options(init.listenPort ?? (await freePort())));
    await rpc.start();
    const node: TestNode = {
      id: init.id,
      rpc,
      peer: peerOf(material, `127.0.0.1:${rpc.port}`),
      material,
      inbox,
      alarms,
      unreachable,
      snapshots,
      socketPath,
      next: (wanted) =>
        new Promise((resolve) => {
          const seen = inbox.find(wanted);
          if (seen !== undefined) resolve(seen);
          const check = (message: Message): void => {
            if (!wanted(message)) return;
            waiting.delete(check);
            resolve(message);
          };
          waiting.add(check);
        }),
    };
    this.nodes.set(init.id, node);
    return node;
  }

  /** Gives every node the peer list. */
  connect(): void {
    const peers = [...this.nodes.values()].map(({ peer }) => peer);
    for (const { rpc } of this.nodes.values()) rpc.transport.setPeers(peers);
  }

  membershipOf(id: string): MembershipStatus {
    const node = this.nodes.get(id);
    if (node === undefined) return { kind: 'unknown' };
    return { kind: 'member', publicKeyHash: node.peer.publicKeyHash, role: 'voter' };
  }

  async close(): Promise<void> {
    await Promise.all([...this.nodes.values()].map(({ rpc }) => rpc.close()));
    rmSync(this.folder, { recursive: true });
  }
}

export async function materialOf(
  ca: KeyedCertificate,
  nodeId: string,
  change: { wallNowMs?: number; clusterId?: string } = {},
): Promise<TlsMaterial> {
  const key = createKey();
  const cluster = change.clusterId ?? clusterId;
  const certificate = await issueNodeCertificate({
    ca,
    csr: await createRequest({ key, name: nodeId }),
    clusterId: cluster,
    nodeId,
    name: nodeId,
    wallNowMs: change.wallNowMs ?? Date.now(),
  });
  return { clusterId: cluster, nodeId, certificate, key, caCertificate: ca.certificate };
}

export function peerOf(material: TlsMaterial, address: string): PeerAddress {
  const leaf = defined(parseCertificates(material.certificate)?.[0], 'certificate');
  const { publicKeyHash } = defined(inspectNodeCertificate(leaf), 'node certificate');
  return { id: material.nodeId, address, publicKeyHash };
}

export function heartbeat(from: string, to: string, round = 1): Heartbeat {
  return { type: 'heartbeat', from, to, term: 1, round, promiseMs: 400, commit: 0 };
}

/** Sends until it arrives: the streams may still be opening. */
export async function exchange(from: TestNode, to: TestNode, round = 1): Promise<void> {
  const sent = heartbeat(from.id, to.id, round);
  // It must not keep the process when the test has given up.
  const timer = setInterval(() => from.rpc.transport.send(sent), 10).unref();
  try {
    await to.next(
      (message) =>
        message.type === 'heartbeat' && message.from === from.id && message.round === round,
    );
  } finally {
    clearInterval(timer);
  }
}

/** Long enough not to depend on the machine's speed. */
export const patience = { timeout: 180_000 };
/** Ends before the test does: a loop that outlives its test keeps the process from ending. */
const UNTIL_MS = 120_000;

/** Resolves when `condition` holds. */
export async function until(condition: () => boolean): Promise<void> {
  const end = Date.now() + UNTIL_MS;
  while (!condition()) {
    if (Date.now() > end) throw new Error(`waited in vain for ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

export function shiftedClock(wallOffsetMs: number): Clock {
  const clock = systemClock();
  return { ...clock, wallNow: () => clock.wallNow() + wallOffsetMs };
}

/** For tests in which no peer is dead, so that a timeout could only mean a slow machine. */
export function clockWithoutTimeouts(): Clock {
  const clock = stoppedClock();
  const never = { cancel: () => undefined };
  const after: Clock['after'] = (delayMs, callback) =>
    delayMs < PREFLIGHT_TIMEOUT_MS ? clock.after(delayMs, callback) : never;
  return { ...clock, after };
}

/** Below the ephemeral port range. Each test file has a hundred. */
let lastPort = 10_000 + (process.pid % 200) * 100;

async function freePort(): Promise<number> {
  for (;;) {
    const port = ++lastPort;
    const server = createServer();
    const isFree = await new Promise<boolean>((resolve) => {
      server.once('error', () => resolve(false));
      server.listen(port, '127.0.0.1', () => server.close(() => resolve(true)));
    });
    if (isFree) return port;
  }
}

/** Its time passes only on request, so token buckets refill alike on every machine. */
export function stoppedClock(): Clock & { advance(ms: number): void } {
  const clock = systemClock();
  let now = clock.now();
  const advance = (ms: number): void => {
    now += ms;
  };
  return { ...clock, now: () => now, advance };
}
