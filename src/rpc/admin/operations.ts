/**
 * One record per admin operation, shared by the servers and the clients. The key names the method
 * in proto/admin.proto and the handler in cluster/control.ts. The handler is not imported here,
 * because every CLI command loads this file.
 */
import type { AdminService, Certificate, Document } from '../../../proto/gen/admin.ts';
import type { Control } from '../../cluster/control.ts';
import type { CertificateInfo, Operations } from '../../cluster/operations.ts';
import type { Access } from '../../cluster/permissions.ts';
import { fromJoinReply, fromJoinRequest, toJoinReply, toJoinRequest } from '../join/codec.ts';

export type OperationName = keyof Operations;
export type OperationArgs<K extends OperationName> = Parameters<Operations[K]>;
export type OperationResult<K extends OperationName> =
  ReturnType<Operations[K]> extends Promise<infer Result> ? Result : never;

/**
 * A deeply read-only `T`. The generated message types have mutable arrays, although encoding only
 * reads them.
 */
type Frozen<T> = T extends Uint8Array ? T : { readonly [K in keyof T]: Frozen<T[K]> };

/** Converts between a value and its protobuf message. */
export interface Codec<Value, Wire> {
  readonly write: (value: Value) => Frozen<Wire>;
  readonly read: (wire: Wire) => Value;
}

interface OperationRecord<K extends OperationName> {
  /** Decides which roles may call it; see cluster/permissions.ts. */
  readonly access: Access;
  /** The handler runs only on the leader. Other members forward the request. */
  readonly leaderOnly: boolean;
  readonly request: Codec<OperationArgs<K>, ReturnType<AdminService[K]['requestDeserialize']>>;
  readonly reply: Codec<OperationResult<K>, ReturnType<AdminService[K]['responseDeserialize']>>;
}

const toJson = (value: unknown): Uint8Array => Buffer.from(JSON.stringify(value));
const fromJson = (bytes: Uint8Array): unknown => JSON.parse(Buffer.from(bytes).toString('utf8'));

/** Codecs for requests: `none` for no argument, `single` for one with the shape of the message. */
const none = { write: () => ({}), read: (): [] => [] };
const single = { write: <T>([value]: [T]): T => value, read: <T>(wire: T): [T] => [wire] };

/**
 * Codecs for replies: `empty` for no result, `same` for one with the shape of the message, and
 * `json` for one that is sent as a JSON `Document`.
 */
const empty = { write: () => ({}), read: (): void => undefined };
const same = { write: <T>(value: T): T => value, read: <T>(wire: T): T => wire };
const json = {
  write: (value: unknown): Document => ({ json: toJson(value) }),
  read: <T>(wire: Document): T => fromJson(wire.json) as T,
};

const certificate: Codec<CertificateInfo, Certificate> = {
  write: (info) => ({ ...info, expires: info.expires ?? undefined }),
  read: (wire) => ({ ...wire, expires: wire.expires ?? null }),
};

export const operations: { readonly [K in OperationName]: OperationRecord<K> } = {
  status: {
    access: 'read',
    leaderOnly: false,
    request: {
      write: ([options]) => ({ allServices: false, brief: false, ...options }),
      read: ({ linearizable, allServices, brief }) => [
        { linearizable, ...(allServices && { allServices }), ...(brief && { brief }) },
      ],
    },
    reply: json,
  },
  getSpec: { access: 'read', leaderOnly: false, request: single, reply: json },
  applySpec: {
    access: 'change',
    leaderOnly: true,
    request: {
      write: ([{ document, ...rest }]) => ({ ...rest, documentJson: toJson(document ?? null) }),
      read: ({ documentJson, ...rest }) => [{ ...rest, document: fromJson(documentJson) }],
    },
    reply: {
      write: ({ warnings = [], ...rest }) => ({ ...rest, warnings }),
      read: ({ warnings, ...rest }) => ({ ...rest, ...(warnings.length > 0 && { warnings }) }),
    },
  },
  createToken: {
    access: 'change',
    leaderOnly: true,
    request: {
      write: ([{ uses, token, ...rest }]) => ({
        ...rest,
        uses: uses ?? undefined,
        token: token ?? undefined,
      }),
      read: ({ uses = null, token = null, ...rest }) => [{ ...rest, uses, token }],
    },
    reply: same,
  },
  listTokens: {
    access: 'read',
    leaderOnly: true,
    request: none,
    reply: {
      write: (tokens) => ({
        tokens: tokens.map((token) => ({ ...token, usesLeft: token.usesLeft ?? undefined })),
      }),
      read: ({ tokens }) => tokens.map((token) => ({ ...token, usesLeft: token.usesLeft ?? null })),
    },
  },
  revokeToken: {
    access: 'change',
    leaderOnly: true,
    request: { write: ([id]) => ({ id }), read: ({ id }) => [id] },
    reply: empty,
  },
  removeMember: { access: 'change-member', leaderOnly: true, request: single, reply: same },
  promoteMember: {
    access: 'change',
    leaderOnly: true,
    request: { write: ([name]) => ({ name }), read: ({ name }) => [name] },
    reply: same,
  },
  setMember: {
    access: 'change-member',
    leaderOnly: true,
    request: {
      write: ([request]) => ({
        ...request,
        priority: request.priority ?? undefined,
        address: request.address ?? undefined,
        draining: request.draining ?? undefined,
      }),
      read: ({ priority = null, address = null, draining = null, ...rest }) => [
        { ...rest, priority, address, draining },
      ],
    },
    reply: {
      write: ({ keptVips = [], ...rest }) => ({
        ...rest,
        keptVips: keptVips.map(({ address, services }) => ({ address, services: [...services] })),
      }),
      read: ({ keptVips, ...rest }) => ({ ...rest, ...(keptVips.length > 0 && { keptVips }) }),
    },
  },
  canStop: {
    access: 'read',
    leaderOnly: false,
    request: {
      write: ([name]) => ({ name: name ?? undefined }),
      read: ({ name }) => [name ?? null],
    },
    reply: same,
  },
  requestStopTurn: { access: 'change-member', leaderOnly: true, request: single, reply: same },
  checkVoter: { access: 'observe', leaderOnly: false, request: single, reply: same },
  transfer: {
    access: 'change',
    leaderOnly: true,
    request: { write: ([to]) => ({ to: to ?? undefined }), read: ({ to }) => [to ?? null] },
    reply: same,
  },
  listCertificates: {
    access: 'read',
    leaderOnly: false,
    request: none,
    reply: {
      write: (all) => ({ certificates: all.map(certificate.write) }),
      read: ({ certificates }) => certificates.map(certificate.read),
    },
  },
  renewCertificate: { access: 'change', leaderOnly: false, request: none, reply: certificate },
  connectKubernetes: { access: 'change', leaderOnly: true, request: single, reply: empty },
  disconnectKubernetes: { access: 'change', leaderOnly: true, request: none, reply: empty },
  rebalanceServices: { access: 'change', leaderOnly: true, request: single, reply: json },
  releasePool: { access: 'change', leaderOnly: true, request: single, reply: json },
  kubernetesStatus: { access: 'read', leaderOnly: true, request: none, reply: json },
  fetchKubernetesToken: { access: 'secrets', leaderOnly: false, request: single, reply: same },
  fetchBgpPassword: { access: 'agent', leaderOnly: false, request: single, reply: same },
  probeKubelet: { access: 'observe', leaderOnly: false, request: single, reply: same },
  shareEndpoints: { access: 'voter', leaderOnly: false, request: single, reply: same },
  avoidNodes: { access: 'voter', leaderOnly: false, request: single, reply: same },
  probeServices: { access: 'observe', leaderOnly: false, request: single, reply: same },
  testLink: { access: 'observe', leaderOnly: false, request: single, reply: same },
  checkService: { access: 'read', leaderOnly: true, request: single, reply: json },
  caStatus: { access: 'read', leaderOnly: true, request: none, reply: json },
  rotateCa: { access: 'change', leaderOnly: true, request: single, reply: empty },
  fetchCaKey: { access: 'secrets', leaderOnly: false, request: single, reply: same },
  confirmCa: { access: 'agent', leaderOnly: true, request: single, reply: empty },
  saveSnapshot: { access: 'change', leaderOnly: false, request: none, reply: same },
  readEvents: {
    access: 'read',
    leaderOnly: false,
    request: {
      write: ([{ member, after, before }]) => ({
        member: member ?? undefined,
        after: after ?? undefined,
        before: before ?? undefined,
      }),
      read: ({ member = null, after = null, before = null }) => [{ member, after, before }],
    },
    reply: same,
  },
  rebalance: {
    access: 'change',
    leaderOnly: false,
    request: {
      write: ([request]) => ({ ...request, member: request.member ?? undefined }),
      read: ({ member = null, ...rest }) => [{ ...rest, member }],
    },
    reply: { write: (servers) => ({ servers }), read: ({ servers }) => servers },
  },
  admit: {
    access: 'agent',
    leaderOnly: true,
    request: {
      write: ([request]) => toJoinRequest(request),
      read: (wire) => [fromJoinRequest(wire)],
    },
    reply: { write: toJoinReply, read: fromJoinReply },
  },
  report: {
    access: 'agent',
    leaderOnly: true,
    request: {
      write: ([{ macs, poolMacs = [], ...rest }]) => ({
        ...rest,
        macs: [...macs],
        poolMacs: [...poolMacs],
      }),
      read: ({ poolMacs, ...rest }) => [{ ...rest, ...(poolMacs.length > 0 && { poolMacs }) }],
    },
    reply: empty,
  },
  observe: { access: 'observe', leaderOnly: true, request: single, reply: empty },
  reportFindings: { access: 'agent', leaderOnly: true, request: single, reply: empty },
  signCertificate: { access: 'agent', leaderOnly: true, request: single, reply: same },
};

export const operationNames = Object.keys(operations) as readonly OperationName[];

/** An object with every operation, each carried out by `perform`. */
export function operationsBy(
  perform: <K extends OperationName>(
    name: K,
    args: OperationArgs<K>,
  ) => Promise<OperationResult<K>>,
): Operations {
  const methods = operationNames.map((name) => [
    name,
    (...args: OperationArgs<typeof name>) => perform(name, args),
  ]);
  // The cast is safe, because the type of the table above forces it to have exactly the keys of
  // `Operations`.
  return Object.fromEntries(methods) as unknown as Operations;
}

/** Calls one operation. The cast is needed because TypeScript cannot tell that `args` fits it. */
export function call<K extends OperationName>(
  target: Operations,
  name: K,
  args: OperationArgs<K>,
): Promise<OperationResult<K>> {
  const method = target[name] as (...args: OperationArgs<K>) => Promise<OperationResult<K>>;
  return method.apply(target, args);
}

export function withLeaderCheck(handlers: Control): Operations {
  return operationsBy(async (name, args) => {
    if (operations[name].leaderOnly) handlers.requireLeader();
    return call(handlers, name, args);
  });
}
