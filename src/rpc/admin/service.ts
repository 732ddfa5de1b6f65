/**
 * The admin service for one kind of caller. Who calls was settled by the connection (a member's
 * certificate, a local process's user); here it is decided what that caller may ask.
 */
import type {
  ServerUnaryCall,
  ServiceDefinition,
  sendUnaryData,
  UntypedServiceImplementation,
} from '@grpc/grpc-js';
import { OperatingError } from '../../base/errors.ts';
import { inSlices } from '../../base/slices.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import type { OfferedService } from '../member-servers.ts';
import { toStatus } from '../operating-errors.ts';
import { sameBytes } from '../raft/service.ts';
import type { KeylessMember } from '../tls/peer-identity.ts';
import { copyKey, forwardedKey } from '../unary.ts';
import { rightsHint } from './client.ts';
import {
  type OperationArgs,
  type OperationName,
  operationNames,
  wireOf,
  wireOperations,
  writingStatus,
} from './codec.ts';
import type { Forwarder } from './leader-forwarder.ts';

const maxCopyChars = 200;

export type Caller =
  | { readonly kind: 'local'; readonly readOnly: boolean }
  /** A local user whom neither root nor the group vouches for. */
  | { readonly kind: 'stranger' }
  | {
      readonly kind: 'member';
      readonly nodeId: string;
      readonly isMember: () => boolean;
      /** Undefined unless the caller is a witness or a speaker. */
      readonly keyless?: () => KeylessMember | undefined;
      /** Told where a copy of this member has asked something. */
      readonly onCopy?: (where: string) => void;
    };

const readOperations: ReadonlySet<OperationName> = new Set<OperationName>([
  'status',
  'getSpec',
  'listTokens',
  'listCertificates',
  'caStatus',
  'kubernetesStatus',
  'canStop',
  'readEvents',
]);

/** Between members; an operator has `join`, and no business with the others. */
const memberOperations: ReadonlySet<OperationName> = new Set<OperationName>([
  'admit',
  'report',
  'observe',
  'signCertificate',
  'fetchCaKey',
  'confirmCa',
  'fetchKubernetesToken',
]);

/** The service as bytes, so that a request that cannot be read gets an answer that says so. */
const definition: ServiceDefinition = Object.fromEntries(
  operationNames.map((name) => [
    name,
    {
      path: wireOperations[name].path,
      requestStream: false,
      responseStream: false,
      requestSerialize: sameBytes,
      requestDeserialize: (bytes: Buffer): Uint8Array => bytes,
      responseSerialize: sameBytes,
      responseDeserialize: (bytes: Buffer): Uint8Array => bytes,
    },
  ]),
);

export function adminService(forwarder: Forwarder, caller: Caller): OfferedService {
  const implementation: UntypedServiceImplementation = Object.fromEntries(
    operationNames.map((name) => [
      name,
      (call: ServerUnaryCall<Uint8Array, Uint8Array>, done: sendUnaryData<Uint8Array>) => {
        answer(forwarder, caller, name, call).then(
          (reply) => done(null, reply),
          (error: unknown) => done(toStatus(error)),
        );
      },
    ]),
  );
  return { definition, implementation };
}

async function answer<K extends OperationName>(
  forwarder: Forwarder,
  caller: Caller,
  name: K,
  call: ServerUnaryCall<Uint8Array, Uint8Array>,
): Promise<Uint8Array> {
  const wire = wireOf(name);
  refuseOperation(caller, name);
  const args = wire.readRequest(call.request);
  refuseSubject(caller, args);
  const keyless = caller.kind === 'member' ? caller.keyless?.() : undefined;
  if (keyless?.restricted === true) refuseAdministration(keyless, name, args);
  noteCopy(caller, call.metadata.get(copyKey)[0]);
  const mayForward = call.metadata.get(forwardedKey).length === 0;
  const result = await forwarder.perform(name, args, mayForward);
  if (name === 'status') return inSlices(forwarder.clock, writingStatus(result as StatusDocument));
  // A voter that joins through such a member fetches the CA key from another voter instead.
  const withholdsKey = name === 'admit' && keyless !== undefined;
  return wire.writeReply(withholdsKey ? Object.assign({}, result, { caKey: null }) : result);
}

/** Without this, a witness or speaker token would be enough to create a voter token. */
function refuseAdministration(
  keyless: KeylessMember,
  name: OperationName,
  [request]: OperationArgs<OperationName>,
): void {
  if (readOperations.has(name) || memberOperations.has(name)) return;
  const subject =
    typeof request === 'object' && request !== null && 'name' in request && request.name;
  if ((name === 'removeMember' || name === 'setMember') && subject === keyless.name) return;
  throw denied(
    'a speaker or a member that joined with a witness token cannot change the cluster',
    'run the command on a voter',
  );
}

function noteCopy(caller: Caller, where: unknown): void {
  if (caller.kind !== 'member' || typeof where !== 'string') return;
  // It is shown to people: addresses and nothing else.
  caller.onCopy?.(where.replaceAll(/[^\w.:, ]/g, '').slice(0, maxCopyChars));
}

function refuseOperation(caller: Caller, name: OperationName): void {
  switch (caller.kind) {
    case 'stranger':
      throw denied('permission denied to connect to the agent', rightsHint);
    case 'local':
      if (memberOperations.has(name)) throw denied('only members may make this request');
      if (caller.readOnly && !readOperations.has(name)) {
        throw denied('the group holdfast has read-only access', 'repeat it with `sudo`');
      }
      return;
    case 'member':
      if (!caller.isMember()) throw denied('this node is not a member of the cluster');
      return;
    default:
      caller satisfies never;
  }
}

/** A member speaks for itself: its report and its certificate are not another's to send. */
function refuseSubject(caller: Caller, args: OperationArgs<OperationName>): void {
  if (caller.kind !== 'member') return;
  const [first] = args;
  if (typeof first !== 'object' || first === null || !('nodeId' in first)) return;
  if (first.nodeId !== caller.nodeId)
    throw denied('a member may only make this request for itself');
}

function denied(message: string, hint?: string): OperatingError {
  return new OperatingError({
    code: 'permission-denied',
    message,
    ...(hint === undefined ? {} : { hint }),
  });
}
