/** Every outcome of each doctor check, on a synthetic host. */
import assert from 'node:assert/strict';
import { suite, test } from 'node:test';
import { hasGoaway } from '../../../src/cli/doctor/api-server.ts';
import { doctorText, documentOf } from '../../../src/cli/doctor/check.ts';
import type { DoctorFacts, VipFacts } from '../../../src/cli/doctor/facts.ts';
import { hostChecks } from '../../../src/cli/doctor/host-checks.ts';
import { nodeChecks } from '../../../src/cli/doctor/node-checks.ts';
import { healthy } from './documents.ts';

const DAY_MS = 86_400_000;
const NOW_MS = Date.UTC(2026, 5, 1);
const UNIT = `[Service]
ExecStopPost=/usr/bin/holdfast cleanup
Restart=always
WatchdogSec=10s
CapabilityBoundingSet=CAP_NET_ADMIN
NoNewPrivileges=yes
ProtectSystem=strict
SystemCallFilter=@system-service bpf
`;
const VIP: VipFacts = {
  address: '10.0.0.100',
  interface: 'eth0',
  problem: null,
  answering: { value: [] },
  sysctls: { arp_ignore: 1, arp_announce: 2, arp_filter: 0, rp_filter: 1 },
};

const GUARDS = ['fence-ebpf', 'fence-nft', 'fence-arp', 'steering', 'real-time', 'fence-watchdog'];

const WELL: DoctorFacts = {
  wallNowMs: NOW_MS,
  isRoot: true,
  status: { value: healthy },
  agentRuns: true,
  guards: { from: 'agent', list: GUARDS.map((name) => ({ name, problem: null, cure: null })) },
  missingCapabilities: [],
  lockableBytes: { value: null },
  kernelRelease: '6.12.3-amd64',
  vips: [VIP],
  conntrack: { count: 10, max: 262_144, establishedSeconds: 432_000 },
  ipForward: true,
  ip6Forward: true,
  ports: [
    { port: 7443, what: 'members', listeners: [{ address: '::', program: 'node' }] },
    { port: 7444, what: 'http', listeners: [{ address: '127.0.0.1', program: 'node' }] },
    { port: 6443, what: 'vip', listeners: [{ address: '::', program: 'kube-apiserver' }] },
  ],
  peers: [{ name: 'n2', address: '10.0.0.12:7443', problem: null }],
  clockSynchronized: { value: true },
  disk: { value: { path: '/var', freeBytes: 9e9, fsyncMs: { median: 0.5, max: 2 } } },
  certificates: {
    value: [{ what: 'it', notBeforeMs: NOW_MS - DAY_MS, notAfterMs: NOW_MS + 89 * DAY_MS }],
  },
  unit: { path: '/usr/lib/systemd/system/holdfast.service', text: UNIT },
  hasSystemd: true,
  foreign: {
    chains: { value: [] },
    programs: { value: [] },
    addresses: [],
    otherVipManagers: [],
  },
};

const examine = (change: Partial<DoctorFacts>) => {
  const facts = { ...WELL, ...change };
  return [...nodeChecks(facts), ...hostChecks(facts)];
};
const worse = (change: Partial<DoctorFacts>): string[] =>
  examine(change)
    .filter(({ status }) => status !== 'ok')
    .map(({ status, name, message }) => `${status} ${name}: ${message}`);

const vip = (change: Partial<VipFacts>): Partial<DoctorFacts> => ({
  vips: [{ ...VIP, ...change }],
});
const chain = { family: 'inet', table: 'filter', name: 'c', hook: 'input', policy: 'drop' };
/** A missing guard, reported by the agent or found by a probe. */
const lacks = (
  name: string,
  problem: string,
  from: DoctorFacts['guards']['from'] = 'agent',
): Partial<DoctorFacts> => ({ guards: { from, list: [{ name, problem, cure: 'mend it' }] } });
const foreign = (change: Partial<DoctorFacts['foreign']>): Partial<DoctorFacts> => ({
  foreign: { ...WELL.foreign, ...change },
});
const expires = (days: number, life = 90): Partial<DoctorFacts> => {
  const notAfterMs = NOW_MS + days * DAY_MS;
  const notBeforeMs = notAfterMs - life * DAY_MS;
  return { certificates: { value: [{ what: 'it', notBeforeMs, notAfterMs }] } };
};
const fsync = (median: number): Partial<DoctorFacts> => ({
  disk: { value: { path: '/var', freeBytes: 9e9, fsyncMs: { median, max: median } } },
});
const space = (freeBytes: number): Partial<DoctorFacts> => ({
  disk: { value: { path: '/var', freeBytes, fsyncMs: { median: 1, max: 1 } } },
});

test('a missing ARP rule is no warning while the eBPF fence holds', () => {
  const list = WELL.guards.list.map((it) =>
    it.name === 'fence-arp' ? { ...it, problem: 'x' } : it,
  );
  assert.deepEqual(worse({ guards: { from: 'agent', list } }), []);
});

test('a healthy host passes every check', () => {
  assert.deepEqual(worse({}), []);
  assert.equal(documentOf(examine({})).verdict, 'ok');
});

const unserved = {
  ...healthy.frontends[0],
  name: 'api',
  dataPath: 'none',
  dataPathReason: 'dataPath ipvs cannot be used here: the kernel module ip_vs is not loaded',
} as (typeof healthy.frontends)[number];

const dropped = { ...unserved, dataPath: 'nftables', dataPathTrouble: 'a firewall drops it' };

suite('each problem is one line', () => {
  const table: readonly (readonly [Partial<DoctorFacts>, RegExp])[] = [
    [{ status: { unknown: 'broken' }, agentRuns: false, ports: [] }, /^fail agent: broken/],
    [{ agentRuns: false, ports: [] }, /^fail agent: the agent does not answer/],
    [
      vip({ problem: 'interface eth9 does not exist' }),
      /^fail vip-interface: 10.0.0.100: interface/,
    ],
    [vip({ answering: { value: ['aa', 'bb'] } }), /^fail vip-duplicate: aa and bb answers/],
    [vip({ answering: { unknown: 'no' } }), /^warn vip-duplicate: 10.0.0.100: no/],
    [vip({ sysctls: { arp_ignore: 8 } }), /^fail sysctl-arp-ignore: arp_ignore is 8 on eth0/],
    [vip({ sysctls: { arp_filter: 1 } }), /^warn sysctl-arp-filter/],
    [vip({ sysctls: { arp_announce: 0 } }), /^warn sysctl-arp-announce: arp_announce is 0/],
    [
      foreign({ files: [{ address: '10.0.0.9', file: '/f' }] }),
      /^warn foreign-file: .f configures 10/,
    ],
    [vip({ otherWays: ['eth1'] }), /^warn sysctl-rp-filter: .* routed through eth1 are dropped/],
    [
      vip({ address: 'fd00::1', sysctls: { disable_ipv6: 1 } }),
      /^fail sysctl-ipv6: IPv6 is disabled on eth0/,
    ],
    [
      { conntrack: { count: 90, max: 100, establishedSeconds: 432_000 } },
      /^warn sysctl-conntrack: conntrack holds 90 of 100/,
    ],
    [
      { status: { value: { ...healthy, frontends: [unserved] } } },
      /^fail data-path: api: dataPath ipvs cannot be used here: the kernel module/,
    ],
    [
      { status: { value: { ...healthy, frontends: [dropped] } } },
      /^fail data-path: api via nftables: a firewall drops it/,
    ],
    [
      { ports: [{ port: 7443, what: 'members', listeners: [] }] },
      /^fail port: no process listens on 7443/,
    ],
    [
      { peers: [{ name: 'n2', address: 'a:1', problem: 'refused' }] },
      /^fail peer: n2 at a:1: refused/,
    ],
    [{ certificates: { unknown: 'gone' } }, /^fail certificate: gone/],
    [expires(-1), /^fail certificate: it has expired/],
    [expires(200, 90), /^fail certificate: it is not valid yet/],
    [expires(20), /^warn certificate: .* was not renewed in time/],
    [{ unit: { path: '/u', text: UNIT.replace('Restart=always\n', '') } }, /^warn unit: .*Restart/],
    [
      foreign({ addresses: [{ address: '10.0.0.100', interface: 'kube-ipvs0' }] }),
      /^fail foreign-address: 10.0.0.100 is configured on kube-ipvs0/,
    ],
    [foreign({ otherVipManagers: ['keepalived'] }), /^warn foreign-rival: keepalived runs here/],
    [foreign({ chains: { value: [chain] } }), /^warn foreign-rules: .* drops input/],
    [
      foreign({ chains: { value: [{ ...chain, hook: 'output' }] } }),
      /^warn foreign-rules: .* drops output/,
    ],
    [
      foreign({ chains: { value: [{ ...chain, family: 'arp' }] } }),
      /^warn foreign-rules: .* filters ARP/,
    ],
    [
      foreign({ chains: { value: [{ ...chain, family: 'netdev' }] } }),
      /^warn foreign-rules: .* filters an interface/,
    ],
    [foreign({ programs: { unknown: 'no' } }), /^warn foreign-programs: no/],
    [lacks('fence', 'no link'), /^fail fence: no link/],
    [lacks('fence-ebpf', 'EPERM'), /^warn fence-ebpf: EPERM/],
    [lacks('fence-nft', 'no nft', 'probe'), /^fail fence-nft: no nft/],
    [lacks('steering', 'EPERM'), /^warn steering: EPERM/],
    [lacks('fence-watchdog', 'nobody'), /^warn fence-watchdog: nobody/],
    [{ missingCapabilities: ['CAP_BPF'] }, /^fail capabilities: CAP_BPF missing/],
    [lacks('real-time', 'no'), /^warn real-time: no/],
    [{ lockableBytes: { value: 8 * 2 ** 20 } }, /^warn memory-lock: only 8 MiB/],
    [{ kernelRelease: '5.4.0' }, /^warn kernel: Linux 5.4.0/],
    [{ clockSynchronized: { value: false } }, /^warn clock: the clock is not synchronised/],
    [space(10 * 2 ** 20), /^fail disk-space: 10 MiB free/],
    [space(100 * 2 ** 20), /^warn disk-space: 100 MiB free/],
    [{ disk: { unknown: 'read-only' } }, /^fail disk-space: read-only/],
    [{ disk: { unknown: 'no' }, isRoot: false }, /^warn disk-space: no/],
    [{ certificates: { unknown: 'no' }, isRoot: false }, /^warn certificate: no/],
    [fsync(50), /^warn disk-sync/],
    [fsync(900), /^fail disk-sync/],
  ];
  for (const [change, line] of table) {
    test(String(line), () => {
      const lines = worse(change);
      assert.equal(lines.length, 1, lines.join('\n'));
      assert.match(lines[0] ?? '', line);
    });
  }
});

test('a timeout is reported as slow, not as something to install, start or stop', () => {
  const slow = { unknown: 'nft is slow', cause: 'slow' } as const;
  const lines = examine({
    agentError: 'it is running but has not answered for 10 s',
    guards: {
      from: 'probe',
      list: [{ name: 'fence-nft', problem: 'nft is slow', cure: 'run doctor again', slow: true }],
    },
    foreign: { ...WELL.foreign, chains: slow },
    load: 8,
    ...fsync(50),
  }).filter(({ status }) => status !== 'ok');

  assert.deepEqual(
    lines.map(({ name }) => name),
    ['agent', 'foreign-rules', 'fence-nft', 'disk-sync'],
  );
  for (const { message, hint } of lines) {
    assert.match(hint ?? '', /^the load is 8 per CPU: check again when/);
    assert.doesNotMatch(`${message} ${hint}`, /install|as root|stop that process|systemctl start/);
  }
});

test('an underused API server is reported if --goaway-chance is not set', () => {
  const with3 = (counts: readonly number[]): Partial<DoctorFacts> => {
    const frontends = healthy.frontends.map((frontend) => ({
      ...frontend,
      backends: frontend.backends.map((backend, at) => ({
        ...backend,
        state: 'up' as const,
        connections: counts[at] ?? 0,
      })),
    }));
    return { status: { value: { ...healthy, frontends } } };
  };
  const apiServer = { sendsAway: false, spread: ['kube-apiserver'] };

  const [line = '', ...more] = worse({ ...with3([150, 150, 3]), apiServer });

  assert.match(
    line,
    /^warn api-server-clients: n3 has 3 connections through kube-apiserver, .* share is 101:/,
  );
  assert.deepEqual(more, []);
  assert.deepEqual(worse({ ...with3([110, 100, 90]), apiServer }), []);
  assert.deepEqual(worse({ ...with3([2, 1, 0]), apiServer }), []);
  assert.deepEqual(worse({ ...with3([150, 150, 3]), apiServer: null }), []);
  const sendsAway = { sendsAway: true, spread: [] };
  assert.deepEqual(worse({ ...with3([150, 150, 3]), apiServer: sendsAway }), []);
});

test('the flag of the API server is found however it is written', () => {
  for (const words of [
    ['a', '--goaway-chance=0.001'],
    ['--goaway-chance', '0.02', 'b'],
  ]) {
    assert.ok(hasGoaway(words), words.join(' '));
  }
  for (const words of [[], ['--goaway-chance=0'], ['--goaway-chance'], ['# --goaway-chance=1']]) {
    assert.ok(!hasGoaway(words), words.join(' '));
  }
});

test("the unit's memory lock limit overrides the shell's", () => {
  const unit = { path: '/u', text: `${UNIT}LimitMEMLOCK=infinity\n` };

  assert.deepEqual(worse({ lockableBytes: { value: 8 * 2 ** 20 }, unit }), []);
});

test('without the agent, a port in use is reported with its process', () => {
  const listeners = [{ address: '0.0.0.0', program: 'haproxy' }];
  const ports = [{ port: 7443, what: 'members', listeners }];

  assert.match(
    worse({ agentRuns: false, ports }).join('\n'),
    /7443 \(members\) is in use by haproxy/,
  );
});

test('before init, the missing node and certificate are not errors', () => {
  const fresh = { status: { value: null }, agentRuns: false, ports: [], vips: [], peers: [] };

  assert.deepEqual(worse({ ...fresh, certificates: { unknown: 'there is no node' } }), []);
});

test('disabled ip_forward is reported only if a frontend needs it', () => {
  const [first] = healthy.frontends;
  assert.ok(first !== undefined);
  const frontends = (changes: Partial<typeof first>): Partial<DoctorFacts> => ({
    ipForward: false,
    ip6Forward: false,
    status: { value: { ...healthy, frontends: [{ ...first, dataPath: 'proxy', ...changes }] } },
  });

  assert.deepEqual(worse(frontends({})), []);
  assert.deepEqual(worse(frontends({ dataPath: 'relay' })), []);
  assert.match(
    worse(frontends({ missingSysctl: 'net.ipv4.conf.eth0.forwarding' })).join(),
    /^warn sysctl-ip-forward: net.ipv4.conf.eth0.forwarding is 0, so the slower proxy serves/,
  );
  assert.match(
    worse(
      frontends({ address: 'fd00::100', missingSysctl: 'net.ipv6.conf.all.forwarding' }),
    ).join(),
    /^warn sysctl-ip6-forward: net.ipv6.conf.all.forwarding is 0/,
  );
  const hasty = { count: 1, max: 9, establishedSeconds: 3_600 };
  assert.match(
    worse({ ...frontends({ dataPath: 'nftables' }), conntrack: hasty }).join(),
    /warn sysctl-conntrack-timeout: .* after 3600 s, which breaks idle watches/,
  );
});

test('the output has one line per check with its remedy, and a summary', () => {
  const text = doctorText(documentOf(examine({ clockSynchronized: { value: false } })));

  assert.match(text, /^WARN {2}clock +the clock is not synchronised: start chrony/m);
  assert.match(text, /\n\n\d+ ok, 1 warned, 0 failed\n$/);
});

test('arp_ignore fails only where the kernel would not answer for the VIP', () => {
  const fails = (value: number, facts: Parameters<typeof vip>[0]): boolean =>
    /sysctl-arp-ignore/.test(worse(vip({ sysctls: { arp_ignore: value }, ...facts })).join());
  assert.equal(fails(2, { isInSubnet: true }), false);
  assert.equal(fails(2, { isInSubnet: false }), true);
  assert.equal(fails(2, { isInSubnet: false, isRouted: true }), false);
  assert.equal(fails(3, { isOnlyAddress: false }), false);
  assert.equal(fails(3, { isOnlyAddress: true }), true);
});

test("Calico's ARP table is no finding, and a VIP that is its interface's only address is", () => {
  const calico = { ...chain, family: 'arp', table: 'calico-arp', hook: 'output', policy: 'accept' };
  assert.deepEqual(worse(foreign({ chains: { value: [calico] } })), []);
  assert.match(worse(vip({ isOnlyAddress: true })).join(), /^warn vip-node-ip: /);
});

test('without root, a guard that was denied is only not checked', () => {
  const problem = 'no nftables fence: Operation not permitted (you must be root)';
  const list = [{ name: 'fence-nft', problem, cure: 'use Linux 5.16 or newer' }];
  const fenceOf = (isRoot: boolean) =>
    examine({ isRoot, guards: { from: 'probe', list } }).find(({ name }) => name === 'fence-nft');
  assert.partialDeepStrictEqual(fenceOf(false), {
    status: 'warn',
    message: 'not checked',
    hint: 'run `sudo holdfast doctor`',
  });
  assert.equal(fenceOf(true)?.status, 'fail');
});
