/** The areas of the test suite, and the explicit list that `make test` runs. */

import { olderKubernetes } from './kubernetes/binaries.ts';
import {
  FIRST_KEEP_SEED,
  FIRST_LOOP_SEED,
  FIRST_REPAIR_SEED,
  FIRST_ROLLBACK_SEED,
  FIRST_SERVICE_SEED,
  FIRST_STANDBY_SEED,
} from './sim/options.ts';
import { guards, vmOnly, withNics } from './vm/files.ts';

export interface Suite {
  /** Arguments of packaging/setup.sh. */
  readonly setup?: readonly string[];
  /** Commands that build what the files need. */
  readonly builds?: readonly string[];
  /** Commands that run first. A failure ends the run. */
  readonly gates?: readonly string[];
  /** Globs below test/, without `.test.ts`. Each file runs in its own process. */
  readonly files?: readonly string[];
  /** For a file that runs only in part: words from the title of each test to run. */
  readonly only?: Readonly<Record<string, readonly string[]>>;
  /** Commands that do not depend on timing. They run at idle priority, alongside the rest. */
  readonly background?: readonly string[];
  /** Commands that run last, one at a time. */
  readonly last?: readonly string[];
  /** Globs of the files that the commands run. */
  readonly covers?: readonly string[];
}

const bundle = 'npm run -s bundle';
const quickChecks = 'npm run -s ok';

export const unitFiles: readonly string[] = ['unit/**/*', 'raft/**/*', 'sim/*'];

function lab(...files: readonly string[]): Suite {
  return { setup: ['lab', 'kubernetes'], builds: [bundle], files };
}

/** On Linux 6.1. Each file has its own boot, so that a failure repeats no other. */
function inVm(path: string): string {
  return `npm run -s vm -- ${path}`;
}

/** @param titles a regular expression for the tests to run, without spaces */
function onKubernetes(version: string, file: string, titles?: string): string {
  const only = titles === undefined ? '' : ` --test-name-pattern=${titles}`;
  const command = `node --single-threaded-gc --test --test-reporter=spec${only}`;
  return `env KUBERNETES_VERSION=${version} ${command} test/${file}.test.ts`;
}

const servicesOnOlderKubernetes = [
  'continuity',
  'controller',
  'kube-proxy-changes',
  'policies',
  'ports',
  'resources',
  'speakers',
] as const;

/** Every test file belongs to exactly one area. */
export const areas: Readonly<Record<string, Suite>> = {
  unit: { setup: ['unit'], gates: [quickChecks], covers: [...unitFiles, 'tidy'] },
  sim: { background: ['npm run -s mutants', 'npm run -s seeds'] },
  conformance: { ...lab('conformance/*'), setup: ['lab', 'kubernetes', 'bpf', 'old-nft'] },
  balancing: lab('lab/balancing/*'),
  bgp: lab('lab/bgp/*'),
  campaign: lab('lab/campaign/*'),
  failover: lab('lab/failover/*'),
  harness: lab('lab/harness/*'),
  host: lab('lab/host/*', 'systemd'),
  membership: lab('lab/membership/*'),
  migration: lab('lab/migration/*'),
  observability: {
    ...lab('lab/observability/*', 'monitoring'),
    setup: ['lab', 'kubernetes', 'browser'],
  },
  scenarios: lab('lab/scenarios/*'),
  services: lab('lab/services/*'),
  storage: lab('lab/storage/*'),
  vip: lab('lab/vip/*'),
  kubernetes: lab('kubernetes/*'),
  gitops: lab('gitops/*'),
  packages: {
    setup: ['hosts', 'kubernetes'],
    builds: [bundle, 'npm run -s pack-quickly'],
    files: ['packages/*'],
  },
  setup: { setup: ['fresh'], builds: [bundle], files: ['setup/*'] },
  versions: {
    setup: ['lab', 'kubernetes', 'old-kubernetes'],
    builds: [bundle],
    last: [
      ...servicesOnOlderKubernetes.map((name) =>
        onKubernetes(olderKubernetes.services, `lab/services/${name}`),
      ),
      onKubernetes(
        olderKubernetes.kubeadm,
        'kubernetes/kubeadm',
        'the.recipe.gives|survive.a.transfer|kubectl.expose.gets.a.VIP',
      ),
      onKubernetes(olderKubernetes.kubeadm, 'kubernetes/helm'),
    ],
  },
  windows: { setup: ['windows'], builds: [bundle], files: ['windows/*'] },
  vm: {
    setup: ['kubernetes', 'old-nft', 'vm'],
    builds: [bundle],
    background: ['env KERNEL=5.10 npm run -s vm', ...[...guards, ...withNics].map(inVm)],
    last: vmOnly.map(inVm),
    covers: ['vm/*'],
  },
};

/** `make test-extra`: slow areas that few changes affect. `make test-all` runs the others. */
export const extraAreas: readonly string[] = ['scenarios', 'setup', 'versions', 'windows', 'vm'];

/** What `make test` may take after setup, on two idle cores. */
export const CORE_BUDGET_SECONDS = 720;

/** `make test`. A file is part of it only if it is named here. */
export const core: Suite = {
  setup: ['kubernetes'],
  builds: [bundle],
  gates: [quickChecks],
  background: [
    ...[
      0,
      FIRST_SERVICE_SEED,
      FIRST_STANDBY_SEED,
      FIRST_REPAIR_SEED,
      FIRST_KEEP_SEED,
      FIRST_ROLLBACK_SEED,
    ].map((seed) => `npm run -s sim -- --from=${seed} --seeds=10`),
    `npm run -s sim -- --from=${FIRST_LOOP_SEED} --seeds=50`,
  ],
  files: [
    'conformance/double-fence',
    'conformance/fence-packets',
    'conformance/frame-shapes',
    'conformance/handover',
    'conformance/nft-versions',
    'conformance/relay-packets',
    'conformance/responder',
    'kubernetes/chart',
    'kubernetes/kubeadm',
    'lab/balancing/relay',
    'lab/balancing/two-faults',
    'lab/bgp/sessions',
    'lab/failover/default-timing',
    'lab/failover/failover',
    'lab/membership/rolling-upgrade',
    'lab/observability/verdict',
    'lab/services/cilium',
    'lab/services/continuity',
    'lab/services/speakers',
    'setup/npm',
  ],
  only: {
    'conformance/nft-versions': ['1.0.6 lists every table that nft 1.1.3'],
    'lab/balancing/two-faults': [
      'a follower is stopped, and its own server is unready',
      'the holder is killed, and the third server is hung',
      'all programs of a follower hang',
    ],
    'setup/npm': ['npm 10 builds'],
    'kubernetes/kubeadm': ['the recipe gives', 'survive a transfer', 'kubectl expose gets a VIP'],
    'lab/membership/rolling-upgrade': ['under client traffic'],
  },
};

/**
 * Files that run with no other alongside. A kubeadm cluster needs both cores of a small machine,
 * as do the largest nftables tables, and real-time agents with a thousand VIPs. The default timing
 * leaves no slack for other labs. Neither does the proxy, which sheds clients after half a second
 * without a CPU, in the tests that allow it no failure or give it 100 connections a second.
 */
export function runsAlone(file: string): boolean {
  if (file.startsWith('kubernetes/')) return file !== 'kubernetes/chart';
  if (file.startsWith('gitops/')) return file !== 'gitops/manifests';
  const labs = [
    'lab/balancing/large-spec',
    'lab/balancing/lb-kernel',
    'lab/balancing/lb-places',
    'lab/balancing/matrix',
    'lab/balancing/two-faults',
    'lab/services/holder',
    'lab/vip/many-vips',
    'lab/failover/default-timing',
    'packages/ansible-kubeadm',
  ];
  return labs.includes(file);
}
