/** What members request about themselves: an update of their record, and a certificate. */

import { OperatingError } from '../../base/errors.ts';
import type { NodeId } from '../../raft/types.ts';
import { addressProblem, refuseVipAsAddress } from '../membership/admission.ts';
import { isSameHost, refuseForeignHost } from '../membership/member-hosts.ts';
import type { SelfReport } from '../operations.ts';
import { checkReport } from '../requests.ts';
import { memberById } from '../state/state.ts';
import type { ControlPorts } from './ports.ts';
import { stateOf } from './preconditions.ts';

export async function recordReport(ports: ControlPorts, report: SelfReport): Promise<void> {
  const { nodeId: id, version, formatVersion, address, certExpires, macs, poolMacs = [] } = report;
  const problem = addressProblem(address);
  if (problem !== null) throw badReport(problem);
  checkReport(stateOf(ports), report);
  const known = memberById(stateOf(ports), id);
  if (known?.address !== address) refuseVipAsAddress(stateOf(ports), address);
  const others = stateOf(ports)
    .members.filter((each) => each.id !== id)
    .map((each) => ({
      name: each.name,
      address: ports.endpointOf?.(each) ?? each.address,
    }));
  const duplicate = others.find((each) => each.address === address);
  if (duplicate !== undefined)
    throw badReport(`${duplicate.name} has the address ${address} already`);
  if (known && !isSameHost(known.address, address))
    refuseForeignHost(known.joinsAs, address, others);
  await ports.node.propose({
    type: 'update-member',
    id,
    version,
    formatVersion,
    address,
    certExpires,
    macs,
    ...(poolMacs.length > 0 && { poolMacs }),
  });
}

export async function signCertificate(
  ports: ControlPorts,
  request: {
    readonly nodeId: NodeId;
    readonly csr: string;
  },
): Promise<{ readonly certificate: string }> {
  const { signer } = ports;
  const { clusterId } = stateOf(ports);
  const member = memberById(stateOf(ports), request.nodeId);
  const keyHash = await signer.publicKeyHashOf(request.csr);
  if (member === undefined || keyHash !== member.publicKeyHash) {
    throw new OperatingError({
      code: 'key-mismatch',
      message: 'this request is not signed with the key under which the node was admitted',
      hint: 'a node with a new key must rejoin: `holdfast reset`, then `holdfast join`',
    });
  }
  const { id: nodeId, name } = member;
  const certificate = await signer.sign({ csr: request.csr, clusterId, nodeId, name });
  return { certificate };
}

function badReport(message: string): OperatingError {
  return new OperatingError({
    code: 'bad-request',
    message,
    hint: 'correct the address in agent.yaml and start the agent again',
  });
}
