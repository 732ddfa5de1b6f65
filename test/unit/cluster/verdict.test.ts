/** The verdict reports the clients that fail, and no others, with advice that fits the host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { atOnce } from '../../../src/base/slices.ts';
import { statusText } from '../../../src/cli/status-text.ts';
import type { FrontendSpec } from '../../../src/cluster/spec/spec.ts';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import type { KubernetesConnection } from '../../../src/cluster/state/kubernetes.ts';
import { noServices, type ServiceState } from '../../../src/cluster/state/services.ts';
import type { StatusFacts } from '../../../src/cluster/status/facts.ts';
import type { LocalBackend, LocalFacts } from '../../../src/cluster/status/local-facts.ts';
import { sharedFindings, withFindings } from '../../../src/cluster/status/peer-findings.ts';
import { buildingStatus } from '../../../src/cluster/status/status.ts';
import { backend, facts, founded, local, member, view, wallNowMs } from './status-facts.ts';

const address = '10.0.0.200';
const speakers = ['w1', 'w2'].map((id) => member(id, { role: 'speaker', joinsAs: 'speaker' }));
const textOf = (given: StatusFacts): string => statusText(atOnce(buildingStatus(given)), wallNowMs);

interface Changes {
  readonly services?: Partial<ServiceState>;
  readonly local?: Partial<LocalFacts>;
  readonly quorum?: boolean;
  readonly onQuorumLoss?: 'keep' | 'release';
  readonly addresses?: readonly string[];
}

/** As the speaker w1 sees a cluster whose only VIP is assigned to w2. */
function onSpeaker(changes: Changes): StatusFacts {
  const { quorum = true, onQuorumLoss = 'keep', addresses = [`${address}/30`] } = changes;
  const pool = { name: 'main', addresses, interface: null, namespaces: [], autoAssign: true };
  const uses = [{ key: 'x/dns', uid: 'u', ports: [{ protocol: 'udp', port: 53 }] }];
  const vip = { address, pool: 'main', services: uses, sharingKey: '', localMembers: null };
  const state = {
    ...founded,
    spec: { ...founded.spec, vips: [], frontends: [], pools: [{ ...pool, onQuorumLoss }] },
    members: [...founded.members, ...speakers],
    kubernetes: { id: 'k' } as KubernetesConnection,
    services: {
      ...noServices,
      allocations: new Map([[address, vip]]),
      assignments: new Map([[address, { owner: 'w2', revoked: false, index: 1 }]]),
      ...changes.services,
    },
  };
  return {
    ...facts,
    view: { ...view, selfId: 'w1', role: 'follower', quorum, state },
    local: { ...local, name: 'w1', vips: [], frontends: [], ...changes.local },
  };
}

const noNode = { findings: { ...noFindings, noMemberIsNode: true as const } };
const holding = { serviceVips: { held: [address], problems: [] } };
const restarting = {
  proxySeenBy: 'k',
  impaired: [{ id: 'w2', fault: 'proxy-failing', unserved: [], isAvoided: false, isRecent: true }],
} as const;
const deadEndpoints = [{ node: 'w3', count: 1, addresses: [address] }];

const serviceCases: Readonly<Record<string, readonly [Changes, RegExp]>> = {
  'nothing is wrong': [{}, /^HEALTHY: 1 Service VIP is served[^!]*$/],
  'no member is a Node': [{ services: noNode }, /^DOWN.*10.0.0.200.* not a Kubernetes node/s],
  'a member has a service proxy, but matches no Node': [
    { services: { ...noNode, forwarding: { proxySeenBy: 'k', impaired: [] } } },
    /^HEALTHY/,
  ],
  'a dead node has ready pods': [
    { services: { findings: { ...noFindings, deadEndpoints } } },
    /^DEGRADED.*! the node w3 is unreachable.* VIP 10.0.0.200 \(x\/dns\).*set --mark-dead-pods/s,
  ],
  'kube-proxy restarts': [{ services: { forwarding: restarting } }, /^HEALTHY/],
  'kube-proxy has stopped, and no probe is answered': [
    { services: { forwarding: restarting, probes: { failures: [], silent: [address] } } },
    /^DOWN.*is not forwarded: w2 holds it, but its kube-proxy has stopped/s,
  ],
  'the VIP moves': [
    { services: { assignments: new Map([[address, { owner: 'w2', revoked: true, index: 2 }]]) } },
    /^DEGRADED: 1 of 1 Service VIP is moving/,
  ],
  'this host keeps the VIP without a quorum': [
    { quorum: false, local: holding },
    /^DEGRADED: 1 Service VIP is served; the quorum is lost\n\n! no quorum, so changes to Services/,
  ],
  'another host may keep the VIP without a quorum': [
    { quorum: false },
    /^DEGRADED: this host cannot tell the holder(?!.*(has no holder|NOT served))/s,
  ],
  'the VIP is released without a quorum': [
    { quorum: false, onQuorumLoss: 'release' },
    /^DOWN: 1 of 1 Service VIP is NOT served.*10.0.0.200 \(x\/dns\) has no holder: no quorum/s,
  ],
  'the quorum is lost, and the last grants have not ended': [
    {
      quorum: false,
      onQuorumLoss: 'release',
      local: { serviceVips: { held: [], problems: [], isGranted: true } },
    },
    /^DEGRADED: this host cannot tell the holder(?!.*(has no holder|NOT served))/s,
  ],
  'the agent has just started': [{ quorum: false, local: { isStarting: true } }, /^UNKNOWN/],
  'a pool has only an address that ends in .0': [
    { addresses: ['10.0.5.0'], services: { allocations: new Map() } },
    /no free address in pool main: it has only addresses that end in \.0/,
  ],
};

for (const [name, [changes, expected]] of Object.entries(serviceCases)) {
  test(`the status of a speaker when ${name}`, () => {
    assert.match(textOf(onSpeaker(changes)), expected);
  });
}

test('under the chart, no advice names a command for hosts', () => {
  const contacts = new Map(['n1', 'w2'].map((id) => [id, { reachable: false, lastContactMs: 1 }]));
  for (const [changes] of Object.values(serviceCases)) {
    const text = textOf(
      onSpeaker({ ...changes, local: { ...changes.local, contacts, isChartPod: true } }),
    );
    assert.doesNotMatch(text, /start (its|their|those)|systemctl|--role|holdfast (member|kube)/);
  }
});

test('recovery is proposed only after the peers have been tried in vain', () => {
  const state = { ...founded, members: [...founded.members, member('n2'), member('n3')] };
  const proposes = (reachable: boolean, isStarting: boolean): boolean => {
    const contacts = new Map(['n1', 'n3'].map((id) => [id, { reachable, lastContactMs: null }]));
    return textOf({
      ...facts,
      view: { ...view, selfId: 'n2', role: 'follower', leader: null, quorum: false, state },
      local: { ...local, contacts, isStarting },
    }).includes('--force-new-cluster');
  };
  assert.deepEqual(
    [proposes(false, false), proposes(false, true), proposes(true, false)],
    [true, false, false],
  );
});

function withBackend(changes: Partial<LocalBackend>): StatusFacts {
  const frontends = local.frontends.map((it) => ({
    ...it,
    backends: [{ ...backend, ...changes }],
  }));
  return { ...facts, local: { ...local, frontends } };
}

test('a check that cannot see readiness is a fault, with the remedy that fits the check', () => {
  const blind = withBackend({ unauthorized: true });
  const textWith = (change: (frontend: FrontendSpec) => Partial<FrontendSpec>): string => {
    const frontends = founded.spec.frontends.map((it) => ({ ...it, ...change(it) }));
    const state = { ...founded, spec: { ...founded.spec, frontends } };
    return textOf({ ...blind, view: { ...view, state } });
  };
  assert.match(
    textOf(blind),
    /^DEGRADED.*cannot see the readiness of one.* 10.0.0.100:6443.*`holdfast kubernetes connect`/s,
  );
  for (const text of [
    textWith(({ healthCheck }) => ({ healthCheck: { ...healthCheck, caFile: '/ca.crt' } })),
    textWith(({ backends }) => ({ backends: { ...backends, members: null } })),
  ]) {
    assert.match(text, /^DEGRADED.*tokenFile.*`holdfast apply`/s);
    assert.doesNotMatch(text, /kubernetes connect/);
  }
});

test('status warns of a certificate that expires', () => {
  const expiring = (certExpires: string): string => textOf(withBackend({ certExpires }));
  assert.match(expiring('2026-01-20T00:00:00.000Z'), /API server one expires at 2026-01-20/);
  assert.doesNotMatch(expiring('2026-03-01T00:00:00.000Z'), /expires at/);
});

test("every member repeats the holder's faults, and those of any member's health check", () => {
  const speaker = atOnce(buildingStatus(onSpeaker({})));
  const repeated = (given: StatusFacts): string => {
    const shared = sharedFindings(speaker, [atOnce(buildingStatus(given))]);
    const { verdict, warnings } = withFindings(speaker, shared);
    return `${verdict}: ${warnings.join('\n')}`;
  };
  const asFollower = (given: StatusFacts): StatusFacts => ({
    ...given,
    view: { ...view, role: 'follower', leader: 'n2' },
  });
  const down = withBackend({ state: 'down', reason: 'connect refused' });
  const reason = 'cannot probe: ENOENT: /probe.crt; serves because no backend is up';
  const unchecked = withBackend({ state: 'degraded', cannotProbe: true, reason });

  assert.match(repeated(down), /^degraded: no backend of kube-apiserver .* 10.0.0.100:6443$/);
  assert.equal(repeated(asFollower(down)), 'healthy: ');
  assert.match(
    repeated(asFollower(unchecked)),
    /^degraded: one cannot run .*: ENOENT: .probe.crt;/,
  );
});
