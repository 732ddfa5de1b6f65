/** The facts of a healthy founder, from which tests of the status document start. */
import { defaultSpec } from '../../../src/cluster/spec/document.ts';
import { bootstrapSnapshot } from '../../../src/cluster/state/bootstrap.ts';
import { decodeState } from '../../../src/cluster/state/codec.ts';
import type { Member } from '../../../src/cluster/state/state.ts';
import type { StatusFacts } from '../../../src/cluster/status/facts.ts';
import type { LocalFacts } from '../../../src/cluster/status/local-facts.ts';
import { TimingChoice } from '../../../src/cluster/timing/choice.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { emptyConfig } from '../../../src/raft/types.ts';

export const wallNowMs = Date.UTC(2026, 0, 1);
export const founded = decodeState(
  bootstrapSnapshot({
    clusterId: 'c1',
    clusterName: 'prod',
    spec: defaultSpec({
      vips: [{ address: '10.0.0.100', interface: null }],
      vipPort: 6443,
      backendPort: 6443,
      frontends: [],
    }),
    founder: {
      id: 'n1',
      name: 'one',
      address: '10.0.0.11:7443',
      publicKeyHash: 'k1',
      version: '1.0.0',
      certExpires: '2027-01-01T00:00:00.000Z',
    },
    tokens: [],
  }).data,
);
const [one] = founded.members;
export const member = (id: string, fields: Partial<Member> = {}): Member => ({
  ...(one as Member),
  id,
  name: id,
  ...fields,
});

export const view: ClusterView = {
  selfId: 'n1',
  role: 'leader',
  term: 3,
  leader: 'n1',
  state: founded,
  lease: {
    role: 'leader',
    term: 3,
    leader: 'n1',
    deadline: 2000,
    claimNotBefore: 0,
    provenAt: 0,
    leaderlessSince: 0,
    ownTermCommitted: true,
    released: false,
    wantsRelease: false,
  },
  quorum: true,
  appliedIndex: 5,
  ownTermApplied: true,
  removed: false,
  atMs: 1000,
};

export const backend = {
  name: 'one',
  address: '10.0.0.11',
  port: 6443,
  weight: 1,
  state: 'up',
  sinceWallMs: wallNowMs,
  reason: 'answers',
  connections: 4,
  totalConnections: 9,
} as const;

export const local: LocalFacts = {
  serviceVips: {
    held: [],
    problems: [],
    serviceProxy: () => ({ kind: 'kube-proxy', hasCilium: false }),
  },
  name: 'one',
  version: '1.0.0',
  eligibility: { eligible: true, reason: '' },
  fences: ['ebpf', 'nft'],
  vips: [
    {
      address: '10.0.0.100',
      interface: 'eth0',
      interfaceFrom: 'subnet',
      heldHere: true,
      sinceWallMs: wallNowMs,
      reason: 'leader in term 3',
      observed: null,
    },
  ],
  frontends: [
    {
      name: 'kube-apiserver',
      address: '10.0.0.100',
      port: 6443,
      dataPath: 'proxy',
      dataPathReason: 'chosen by auto',
      backends: [backend],
    },
  ],
  contacts: new Map(),
  alarms: [],
};

export const facts: StatusFacts = {
  kind: 'local',
  view,
  raft: {
    id: 'n1',
    term: 3,
    vote: 'n1',
    role: 'leader',
    leader: 'n1',
    commit: 5,
    applied: 5,
    firstIndex: 2,
    lastIndex: 5,
    config: { ...emptyConfig, voters: ['n1'] },
    promiseRemainingMs: 0,
    leaseRemainingMs: 300,
    transferTarget: null,
    pendingConfChange: false,
    peers: [],
  },
  transitions: [],
  timing: new TimingChoice('auto').view(),
  observed: [],
  local,
  wallNowMs,
  ageMs: 11.6,
};

export function withMembers(
  members: readonly Member[],
  more: Partial<StatusFacts> = {},
): StatusFacts {
  return { ...facts, view: { ...view, state: { ...founded, members } }, ...more };
}
