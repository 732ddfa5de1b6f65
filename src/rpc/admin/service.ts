/**
 * The admin service for one caller, whom the connection has authenticated by certificate or local
 * user. Checks each request against the caller's role.
 */
import type {
  ServerUnaryCall,
  ServiceDefinition,
  sendUnaryData,
  UntypedServiceImplementation,
} from '@grpc/grpc-js';
import { OperatingError } from '../../base/errors.ts';
import { inSlices } from '../../base/slices.ts';
import { type Access, mayCall, type Role } from '../../cluster/permissions.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';
import type { OfferedService } from '../member-servers.ts';
import { toStatus } from '../operating-errors.ts';
import { rawMethod } from '../raft/service.ts';
import { copyKey, forwardedKey } from '../unary.ts';
import { rightsHint } from './client.ts';
import { wireOf, writingStatus } from './codec.ts';
import type { Forwarder } from './leader-forwarder.ts';
import { type OperationName, operationNames, operations } from './operations.ts';

const MAX_COPY_CHARS = 200;
/**
 * The most requests that a member may have open if its role does not let it change the cluster, as
 * with a speaker. The limit keeps such a member from filling the leader's queue of proposals.
 */
const MAX_RESTRICTED_CALLS = 16;
/**
 * The size limit for a request from a member that may not change the cluster. It is enough for an
 * `observe` request, in which a member reports what it sees, that covers every VIP.
 */
const MAX_RESTRICTED_BYTES = 512 * 1024;

export interface Caller {
  /** Read for each request, because a member may be removed while it is connected. */
  readonly identity: () => { readonly role: Role; readonly name?: string };
  /** Absent for a local user. */
  readonly nodeId?: string;
  /** The names of the voters. A refusal lists them as the hosts on which the command would work. */
  readonly voterNames?: () => readonly string[];
  /**
   * Called if the caller says that it runs on a copy of a member's disk, with its host's addresses.
   */
  readonly onCopy?: (where: string) => void;
}

/**
 * The service passes requests on as raw bytes, and decodes them itself instead of leaving that to
 * gRPC. It can then answer an undecodable request with a descriptive error.
 */
const definition: ServiceDefinition = Object.fromEntries(
  operationNames.map((name) => [name, { ...rawMethod, path: wireOf(name).path }]),
);

export function adminService(forwarder: Forwarder, caller: Caller): OfferedService {
  let openCalls = 0;
  const implementation: UntypedServiceImplementation = Object.fromEntries(
    operationNames.map((name) => [
      name,
      (call: ServerUnaryCall<Uint8Array, Uint8Array>, done: sendUnaryData<Uint8Array>) => {
        answer(forwarder, caller, name, call, ++openCalls)
          .finally(() => openCalls--)
          .then(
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
  openCalls: number,
): Promise<Uint8Array> {
  const wire = wireOf(name);
  const { access } = operations[name];
  const { role, name: ownName } = caller.identity();
  // Some roles may make a request only about their own member, which cannot be checked before the
  // request is decoded. This first check assumes that the request is about the caller. A caller
  // that is refused even then is turned away without decoding. The full check follows below.
  if (!mayCall(role, access, true)) throw notPermitted(caller, role, access);
  const isExcessive =
    openCalls > MAX_RESTRICTED_CALLS || call.request.length > MAX_RESTRICTED_BYTES;
  if (isExcessive && caller.nodeId !== undefined && !mayCall(role, 'change')) {
    throw denied('this member has too many or too large requests open', 'try again in a moment');
  }
  const args = wire.readRequest(call.request);
  const [first] = args as readonly unknown[];
  const subject: { readonly name?: unknown; readonly nodeId?: unknown } = Object(first);
  if (!mayCall(role, access, subject.name === ownName)) throw notPermitted(caller, role, access);
  if (caller.nodeId !== undefined && (subject.nodeId ?? caller.nodeId) !== caller.nodeId) {
    throw denied('a member may only make this request for itself');
  }
  noteCopy(caller, call.metadata.get(copyKey)[0]);
  const mayForward = call.metadata.get(forwardedKey).length === 0;
  const result = await forwarder.perform(name, args, mayForward);
  if (name === 'status') return inSlices(forwarder.clock, writingStatus(result as StatusDocument));
  // A joining host's request may be forwarded by a member that must not see secrets, such as a
  // witness. The reply then omits the CA key, and a new voter fetches it from another voter.
  const withholdsKey = name === 'admit' && !mayCall(role, 'secrets');
  return wire.writeReply(withholdsKey ? Object.assign({}, result, { caKey: null }) : result);
}

function noteCopy(caller: Caller, where: unknown): void {
  if (typeof where !== 'string') return;
  // This is displayed to users, so keep only the characters of addresses.
  caller.onCopy?.(where.replaceAll(/[^\w.:, ]/g, '').slice(0, MAX_COPY_CHARS));
}

function notPermitted({ nodeId, voterNames }: Caller, role: Role, access: Access): OperatingError {
  if (role === 'nobody') {
    return nodeId === undefined
      ? denied('permission denied to connect to the agent', rightsHint)
      : denied('this node is not a member of the cluster');
  }
  if (access !== 'change' && access !== 'change-member') {
    return denied(`only ${nodeId === undefined ? 'members' : 'voters'} may make this request`);
  }
  if (role === 'reader') {
    return denied('the group holdfast has read-only access', 'repeat it with `sudo`');
  }
  const voters = voterNames?.() ?? [];
  return denied(
    'a speaker or a member that joined with a witness token cannot change the cluster',
    `run the command on a voter${voters.length === 0 ? '' : `: ${voters.join(', ')}`}`,
  );
}

function denied(message: string, hint?: string): OperatingError {
  return new OperatingError({ code: 'permission-denied', message, hint });
}
