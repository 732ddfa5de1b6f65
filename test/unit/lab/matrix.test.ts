/** The frontend matrix covers every pair of values, agrees with the guide, and can find faults. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { caseTitle, eventTitles, labSetups, vmSetups } from '../../lab/balancing/matrix/cases.ts';
import {
  type Facts,
  judgeClients,
  judgeVerdict,
  type NewConnection,
  type OpenConnection,
} from '../../lab/balancing/matrix/judge.ts';
import { activePath, type Promised, promiseOf } from '../../lab/balancing/matrix/promises.ts';

const setups = [...labSetups, ...vmSetups];
const runs = setups.flatMap((setup) =>
  setup.cases.flatMap((each) => setup.frontends.map((frontend) => ({ setup, each, frontend }))),
);

const dimensions = {
  protocol: ['tcp', 'udp', 'http'],
  dataPath: ['relay', 'nftables', 'ipvs', 'proxy', 'http', 'auto'],
  forwards: [true, false],
  firewall: [true, false],
  voters: [1, 3],
  family: [4, 6],
  event: Object.keys(eventTitles),
} as const;

/** The pairs of these values, each as `name=value name=value`. */
function pairsOf(values: Readonly<Record<keyof typeof dimensions, readonly unknown[]>>): string[] {
  const names = Object.keys(dimensions) as (keyof typeof dimensions)[];
  const lists = names.map((name) => values[name].map((value) => `${name}=${value}`));
  return lists.flatMap((list, at) =>
    list.flatMap((a) => lists.slice(at + 1).flatMap((others) => others.map((b) => `${a} ${b}`))),
  );
}

/** The possible pairs that no run has, if each counts with the data path that `pathOf` returns. */
function missingPairs(pathOf: (run: (typeof runs)[number]) => string): readonly string[] {
  const covered = new Set(
    runs.flatMap((run) => {
      const { setup, each, frontend } = run;
      return pairsOf({
        protocol: [frontend.protocol],
        dataPath: [pathOf(run)],
        forwards: [each.forwards],
        firewall: [setup.firewall],
        voters: [setup.voters],
        family: [setup.family],
        event: [each.event],
      });
    }),
  );
  const impossible = [
    /^protocol=(tcp|udp) dataPath=http$/,
    /^protocol=udp dataPath=relay$/,
    /^protocol=http dataPath=(relay|nftables|ipvs|proxy)$/,
    /^forwards=true event=enable$/,
    /^forwards=false event=(interrupt|disable)$/,
    /^voters=1 event=move$/,
  ];
  return pairsOf(dimensions).filter(
    (pair) => !covered.has(pair) && !impossible.some((pattern) => pattern.test(pair)),
  );
}

test('every possible pair of values occurs', () => {
  assert.deepEqual(
    missingPairs(({ frontend }) => frontend.dataPath),
    [],
  );
});

// The backends of `relay` cannot have a DNS name, so it is only a bystander when one changes.
test('a data path meets each value while it serves, and not only while the proxy stands in', () => {
  const missing = missingPairs(({ setup, each, frontend }) =>
    frontend.dataPath === 'auto' ? 'auto' : activePath(setup, frontend, each.forwards),
  );
  assert.deepEqual(missing, [
    'dataPath=relay voters=1',
    'dataPath=nftables forwards=false',
    'dataPath=nftables event=enable',
    'dataPath=ipvs forwards=false',
    'dataPath=ipvs event=enable',
  ]);
});

test('each title selects one case', () => {
  for (const group of [labSetups, vmSetups]) {
    const titles = group.flatMap((setup) => setup.cases.map((each) => caseTitle(setup, each)));
    for (const title of titles) assert.equal(titles.filter((it) => it.includes(title)).length, 1);
  }
});

test("the protocols and the promises for a move are those of the guide's table", () => {
  const guide = new URL('../../../docs/guides/load-balancing.md', import.meta.url);
  const rows = readFileSync(guide, 'utf8').matchAll(
    /^\| `(\w+)` \|.+\| (.+) \|.+\| (yes|no) \|$/gm,
  );
  const documented = [...rows].flatMap(([, path, protocols = '', survives]) =>
    (protocols.match(/\b(TCP|UDP|HTTP)\b/g) ?? []).map((it) => `${path} ${it} ${survives}`),
  );
  const promised = runs.flatMap(({ setup, each, frontend }) => {
    const { dataPath, protocol } = frontend;
    if (each.event !== 'move' || activePath(setup, frontend, each.forwards) !== dataPath) return [];
    const survives = promiseOf(setup, each, frontend).resets === 'none';
    return `${dataPath} ${protocol.toUpperCase()} ${survives ? 'yes' : 'no'}`;
  });
  assert.deepEqual(new Set(promised), new Set(documented));
});

test('the table has a promise for every frontend in every case', () => {
  for (const { setup, each, frontend } of runs) promiseOf(setup, each, frontend);
});

const unnoticed: Promised = { mayFail: [], resets: 'none', disturbs: 'none' };
const facts: Facts = {
  protocol: 'tcp',
  healthyAtMs: 100,
  holder: 'n1',
  leaver: 'n3',
  before: ['n1', 'n2'],
  after: ['n1'],
};
const served: NewConnection = { atMs: 200, server: 'n1', failure: null };
const continues = (server: string): OpenConnection => ({
  servers: [server],
  lost: 0,
  fate: 'continues',
});

test('the judge lists every violation, and permits a failure only during the event', () => {
  const fresh: NewConnection[] = [
    { atMs: 10, server: null, failure: 'reset' },
    { atMs: 20, server: null, failure: 'refused' },
    { atMs: 150, server: null, failure: 'reset' },
    { ...served, server: 'n2' },
  ];
  const open: OpenConnection[] = [
    { ...continues('n1'), fate: 'reset' },
    { ...continues('n2'), fate: 'hangs' },
    continues('n2'),
  ];
  const promised: Promised = { mayFail: ['reset'], resets: 'to other hosts', disturbs: 'all' };
  assert.deepEqual(judgeClients({ fresh, open }, promised, facts), [
    '1 new connections were refused during the event, from 20 to 20 ms',
    '1 new connections were reset under HEALTHY, from 150 to 150 ms',
    'new connections reached n2, not n1',
    'an open connection to n1 was reset',
    'an open connection to n2 hangs',
    'an open connection to n2 continues, although the table says that it is reset',
  ]);
});

test('the judge does not take the absence of clients for success', () => {
  assert.equal(judgeClients({ fresh: [], open: [] }, unnoticed, facts).length, 2);
});

test('the judge lets only the promised UDP flows be disturbed', () => {
  const open: OpenConnection[] = [
    { ...continues('n1'), lost: 1 },
    { ...continues('n2'), servers: ['n2', 'n1'] },
    { ...continues('n3'), servers: ['n3', 'n1'], lost: 1 },
  ];
  const udp: Facts = { ...facts, protocol: 'udp', before: ['n1', 'n2', 'n3'] };
  const promised: Promised = { ...unnoticed, disturbs: 'to the leaver' };
  assert.deepEqual(judgeClients({ fresh: [served], open }, promised, udp), [
    'an open connection to n1 lost datagrams',
    'an open connection to n2 moved to n1',
  ]);
});

test('the judge reports a missing finding, and one that outlasts the event', () => {
  const alarms = [50, 150].map((atMs) => ({ atMs, code: 'no-quorum', message: 'n1: alone' }));
  assert.deepEqual(
    judgeVerdict(alarms, { reports: 'backend-down', mayReport: ['no-quorum'] }, 100),
    ['reported no-quorum at 150 ms: n1: alone', 'never reported backend-down'],
  );
});
