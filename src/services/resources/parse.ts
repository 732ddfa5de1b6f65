/**
 * Validates the `spec` field of an AddressPool or BGPPeer, with the same parser that validates
 * Holdfast's own configuration, the spec document. Pure.
 */
import * as z from 'zod';
import { OperatingError } from '../../base/errors.ts';
import { parseSpecDocument } from '../../cluster/spec/parse.ts';
import type { BgpPeerSpec } from '../../cluster/spec/routing.ts';
import { apiVersion } from '../../cluster/spec/schema.ts';
import type { PoolSpec, Spec } from '../../cluster/spec/spec.ts';

/** The same default as that of `holdfast pool add`. */
export const poolDefaults = { onQuorumLoss: 'keep' } as const;

export const secretReference = z.strictObject({
  namespace: z.string().regex(/^[a-z0-9][a-z0-9-]{0,62}$/),
  name: z.string().regex(/^[a-z0-9][a-z0-9.-]{0,252}$/),
});

export type Parsed<T> = { readonly value: T } | { readonly problem: string };

interface Source {
  readonly name: string;
  readonly spec: Readonly<Record<string, unknown>>;
}

/** @param peers the BGP peers that the pool may refer to */
export function parsePool({ name, spec }: Source, peers: readonly BgpPeerSpec[]): Parsed<PoolSpec> {
  const known = spec.announce === 'bgp' ? peers.map(referenceTo) : [];
  const body = { pools: [{ ...poolDefaults, ...spec, name }], bgp: { peers: known } };
  return parse(body, ({ pools }) => pools?.[0]);
}

export function parsePeer({ name, spec }: Source): Parsed<BgpPeerSpec> {
  const { passwordSecret, ...fields } = spec;
  // Refuse `passwordFile`. Whoever can create a Kubernetes resource must not be able to make the
  // agents read a file on their hosts.
  if ('passwordFile' in fields) return { problem: 'spec.passwordFile: use passwordSecret' };
  const parsed = parse({ bgp: { peers: [{ ...fields, name }] } }, ({ bgp }) => bgp?.peers[0]);
  if (passwordSecret === undefined || 'problem' in parsed) return parsed;
  const { data } = secretReference.safeParse(passwordSecret);
  if (data === undefined) return { problem: 'spec.passwordSecret: needs a namespace and a name' };
  return { value: { ...parsed.value, passwordSecret: { ...data, version: '' } } };
}

/**
 * Returns a stand-in for a BGP peer, so that a pool's reference to the peer can be validated. The
 * stand-in has the real peer's name and address. Its other fields are dummy values, chosen so that
 * they are valid and no two stand-ins conflict.
 */
function referenceTo({ name, address }: BgpPeerSpec, at: number): object {
  return { ...(name && { name }), address, peerAs: 1, localAs: 1, hosts: [`host${at}`] };
}

function parse<T>(body: object, pick: (spec: Spec) => T | undefined): Parsed<T> {
  const document = { apiVersion, kind: 'Cluster', spec: { vips: [], ...body } };
  try {
    const { spec } = parseSpecDocument(document);
    return { value: { ...pick(spec), owner: 'kubernetes' } as T };
  } catch (error) {
    if (!(error instanceof OperatingError)) throw error;
    const problem = (error.facts.problems as readonly string[])
      .slice(0, 5)
      .join('; ')
      .replaceAll(/spec\.(pools|bgp\.peers)\[0\]/g, 'spec')
      .replaceAll(/a peer in spec\.bgp\.peers( \(--bgp-peer\))?/g, 'a BGPPeer');
    return { problem };
  }
}
