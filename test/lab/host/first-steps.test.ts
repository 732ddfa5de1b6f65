/** What a newcomer types before Kubernetes is there, and what the first API server changes. */
import assert from 'node:assert/strict';
import { chmodSync } from 'node:fs';
import { after, before, test } from 'node:test';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { askStatus } from '../harness/agent-view.ts';
import { ApiServer } from '../harness/api-server.ts';
import { lasting, until } from '../harness/clock.ts';
import { Cluster, type InitResult } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { failure, must, type Outcome } from '../harness/shell.ts';

let lab: Lab;
let one: Host;
let two: Host;
let cluster: Cluster;

before(async () => {
  lab = await createLab({ hosts: 2 });
  [one, two] = lab.hosts as [Host, Host];
});
after(() => lab?.close());

function refused({ code, stdout, stderr }: Outcome, says: RegExp): void {
  assert.match(stderr, says);
  assert.match(stderr, /^holdfast: [^\n]*\n$/);
  assert.deepEqual([code === 0, stdout], [false, '']);
}

/** Each host's status, once all of them satisfy the condition. */
async function allSee(what: string, sees: (status: StatusDocument) => boolean): Promise<void> {
  for (const host of cluster.running()) {
    let last: StatusDocument | null = null;
    const look = async () => {
      last = await askStatus(host);
      return sees(last);
    };
    await until(look, { what: `${host.name} to see ${what}`, saw: () => last });
  }
}

test('a bare host says how to begin, and a name that does not resolve is named', async () => {
  for (const args of [['get', 'spec'], ['status'], ['vip', 'list'], ['transfer']]) {
    refused(await one.cli(args), /this host has no cluster yet; run `holdfast init` on the first/);
  }
  const join = ['join', 'nowhere.invalid', '--token', 'abcdef.0123456789abcdef'];
  const hash = ['--ca-hash', `sha256:${'0'.repeat(64)}`];
  refused(await one.cli([...join, ...hash]), /the name nowhere\.invalid does not resolve here/);
});

test("a subnet's reserved addresses are rejected as a VIP", async () => {
  const init = (vip: string) => one.cli(['init', '--vip', vip]);

  refused(await init('10.77.0.255'), /10\.77\.0\.255, which is the broadcast address of 10\.77/);
  refused(await init('10.77.0.0'), /10\.77\.0\.0, which is the network address of/);
  refused(await init(one.address), /is an address of this host already/);
});

test('commands that come while the agent starts get their answer', async () => {
  const init = (await one.json(['init', '--vip', lab.vip, '--name', one.name])) as InitResult;
  const started = one.startAgent();
  // The agent has its lock, and does not listen yet, or has just begun to.
  await until(async () => (await one.exec(['ss', '-xlH'])).stdout.includes('@holdfast-agent'), {
    what: 'the agent to be under way',
    everyMs: 1,
  });
  assert.match(await one.must(['get', 'spec']), new RegExp(`address: ${lab.vip}`));
  await started;

  cluster = Cluster.of(lab, init, [one]);
  await cluster.join(two);
  const list = await two.cli(['vip', 'list']);
  // On a host that is too busy for an answer, the list says so.
  const answer = new RegExp(`^${lab.vip} |^warning: `, 'm');
  assert.match(list.stdout + list.stderr, answer, failure(list));
});

test('before the first API server, status waits for it and says what comes next', async () => {
  await cluster.settled();
  let check = await one.cli(['status', '--check']);
  // On a busy machine, the query may have timed out.
  const isAnswered = async () => {
    if (check.stdout.startsWith('UNKNOWN')) check = await one.cli(['status', '--check']);
    return !check.stdout.startsWith('UNKNOWN');
  };
  await until(isAnswered, { what: 'an answer of the agent', saw: () => check });

  const next = 'waiting for the first API server; `kubeadm init --control-plane-endpoint';
  assert.match(check.stdout, /^WAITING: /);
  assert.ok(check.stderr.includes(`${next} ${lab.vip}:6443 --upload-certs\``), failure(check));
  assert.equal(check.code, 0);
});

test('an unprivileged user gets a one-line hint', async () => {
  const plain = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups', one.program];
  const ask = (...args: readonly string[]) =>
    one.exec([...plain, ...args, '--data-dir', one.dataDir]);

  refused(await ask('status'), /permission denied to connect to the agent; repeat it with `sudo`/);
  refused(await ask('vip', 'list'), /`sudo`/);

  // As where the host has the group holdfast, and this user is not in it.
  const socket = `${one.dataDir}/agent.sock`;
  for (const folder of [lab.directory, one.directory, one.dataDir]) chmodSync(folder, 0o711);
  chmodSync(socket, 0o660);
  refused(await ask('status'), /`sudo`; for read-only access, join the group holdfast/);
});

test('once an API server was healthy, the loss of all is an outage, also after a restart', async () => {
  const isWaiting = ({ waitingFor }: StatusDocument) => waitingFor === 'first-api-server';
  // After a restart of the holder, both members keep probing the VIP until it answers.
  await one.stopAgent();
  await one.startAgent();
  await cluster.settled();
  // After a long wait, probes are seconds apart and a health check sees the server first.
  const route = (verb: string) =>
    must(['ip', '-n', two.namespace, 'route', verb, 'prohibit', lab.vip]);
  await route('add');
  const [server] = (await ApiServer.startAll([one])) as [ApiServer];
  await allSee('the first API server', (status) => !isWaiting(status));
  await route('del');
  // Every member probes the VIP within five seconds, and would record the outage then.
  await lasting(6_000);
  assert.doesNotMatch(await one.must(['events', '-o', 'json']), /vip\.unanswered/);
  await server.stop();
  const isOut = (status: StatusDocument) =>
    !isWaiting(status) &&
    status.verdict === 'degraded' &&
    status.warnings.some((line) => line.startsWith('no backend of kube-apiserver answers'));
  await allSee('the outage', isOut);

  for (const host of [one, two]) {
    await host.stopAgent();
    await host.startAgent();
  }
  await allSee('the outage after a restart', isOut);
  const check = await one.cli(['status', '--check']);
  assert.match(check.stdout, /^(?:DEGRADED|UNKNOWN): /);
  assert.equal(check.code, 1);
});
