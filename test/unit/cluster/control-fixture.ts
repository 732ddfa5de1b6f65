/** The in-memory cluster with each member's admin operations. */
import assert from 'node:assert/strict';
import { createHash, randomBytes } from 'node:crypto';
import { OperatingError } from '../../../src/base/errors.ts';
import { createControl } from '../../../src/cluster/control.ts';
import type { AdmitRequest, CreatedToken, Operations } from '../../../src/cluster/operations.ts';
import type { CertificateSigner, Crypto } from '../../../src/cluster/ports.ts';
import { FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { Observations } from '../../../src/cluster/status/observations.ts';
import { withLeaderCheck } from '../../../src/rpc/admin/operations.ts';
import { TestCluster } from './cluster.ts';

export const crypto: Crypto = {
  sha256Hex: (text) => createHash('sha256').update(text).digest('hex'),
  randomHex: (bytes) => randomBytes(bytes).toString('hex'),
  timingSafeEqual: (left, right) => left === right,
};

export const signer: CertificateSigner = {
  caCertificate: 'CA',
  caHash: 'sha256:00',
  caKey: 'CA KEY',
  sign: async ({ nodeId, name }) => `certificate of ${name} (${nodeId})`,
  publicKeyHashOf: async (csr) => `hash of ${csr}`,
};

/** A cluster and, for each host, its control; calls run while virtual time advances. */
export class Lab {
  readonly cluster = new TestCluster();
  renewed = 0;

  /** @param alone calls no other member, as for a forwarded request */
  control(id: string, alone = false): Operations {
    const { node } = this.cluster.host(id);
    const control = createControl({
      observations: new Observations(),
      node,
      clock: this.cluster.clock,
      crypto,
      signer,
      unsupportedDataPath: () => null,
      localFacts: () => ({
        name: id,
        version: '1.0.0',
        eligibility: { eligible: true, reason: '' },
        fences: ['ebpf'],
        vips: [],
        frontends: [],
        contacts: new Map(),
        alarms: [],
      }),
      peer: alone ? null : (peer) => this.control(peer, true),
      readEvents: async () => ({
        lines: Buffer.from(`seen by ${id}`),
        start: 0,
        end: 11,
        hasMore: false,
        wallNowMs: this.cluster.clock.wallNow(),
      }),
      rebalance: async ({ surplus }) =>
        surplus.map(({ server, connections }) => ({ server, connections, ended: connections })),
      renewCertificate: async () => {
        this.renewed += 1;
        return '2027-01-01T00:00:00.000Z';
      },
    });
    return withLeaderCheck(control);
  }

  async ask<T>(id: string, question: (operations: Operations) => Promise<T>): Promise<T> {
    return this.cluster.settled(question(this.control(id)));
  }

  /** Follows `not-leader`, as the forwarder of the `rpc` module does. */
  async askAny<T>(question: (operations: Operations) => Promise<T>): Promise<T> {
    for (;;) {
      const leader = await this.cluster.elected();
      try {
        return await this.ask(leader.id, question);
      } catch (error) {
        if (!(error instanceof OperatingError) || error.code !== 'not-leader') throw error;
      }
    }
  }

  async token(uses: number | null = null): Promise<CreatedToken> {
    return this.askAny((operations) =>
      operations.createToken({ ttlMs: 120_000, uses, description: '', token: null }),
    );
  }
}

export async function founded(): Promise<Lab> {
  const lab = new Lab();
  lab.cluster.node('n1').start();
  await lab.cluster.elected();
  return lab;
}

export async function grown(): Promise<Lab> {
  const lab = new Lab();
  await lab.cluster.grown();
  return lab;
}

export function request(token: string, fields: Partial<AdmitRequest> = {}): AdmitRequest {
  return {
    token,
    name: 'two',
    address: '10.0.0.12:7443',
    role: 'voter',
    csr: 'csr of two',
    version: '1.0.0',
    formatVersion: FORMAT_VERSION,
    replace: null,
    ...fields,
  };
}

export const refusal = (code: string) => (error: unknown) => {
  assert.ok(error instanceof OperatingError, String(error));
  assert.equal(error.code, code);
  assert.ok(error.hint !== undefined && !error.line.includes('\n'));
  return true;
};
