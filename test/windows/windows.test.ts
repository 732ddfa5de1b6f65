/** The commands that run on Windows, and the refusal of the others. */
import assert from 'node:assert/strict';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { ApiServer, apiServerPort } from '../lab/harness/api-server.ts';
import { until } from '../lab/harness/clock.ts';
import { Cluster } from '../lab/harness/cluster.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { untilHealthy, untilServedBy } from '../lab/harness/service.ts';
import { run } from '../lab/harness/shell.ts';
import { Traffic } from '../lab/harness/traffic.ts';
import { Wine } from './wine.ts';

const files = {
  'keepalived.conf': `vrrp_instance api {
  interface eth0
  virtual_router_id 51
  virtual_ipaddress {
    10.0.0.100
  }
}
`,
  'metallb.yaml': `apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: { name: main }
spec: { addresses: [10.0.0.200-10.0.0.220] }
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: { name: main }
`,
};

let lab: Lab;
let wine: Wine;

before(async () => {
  lab = await createLab({ hosts: 2 });
  wine = new Wine(lab.client);
  await wine.install();
  for (const [name, text] of Object.entries(files))
    writeFileSync(join(wine.directory, name), text.replaceAll('\n', '\r\n'));
});
after(async () => {
  await wine?.[Symbol.asyncDispose]();
  await lab?.close();
});

async function succeed(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await wine.holdfast(...args);
  assert.deepEqual({ code, stderr }, { code: 0, stderr: '' });
  return stdout;
}

async function assertAsOnLinux(line: string): Promise<void> {
  const args = line.split(' ');
  const { code, stdout, stderr } = await wine.holdfast(...args);
  const onLinux = await run([lab.client.program, ...args], { cwd: wine.directory });
  assert.deepEqual(
    { code, stdout, stderr },
    { code: 0, stdout: onLinux.stdout, stderr: onLinux.stderr },
  );
}

const pod = 'manifest pod --vip 10.0.0.100 --secret-file /etc/holdfast/secret --data-dir /srv/vip';

for (const line of [
  '--help',
  pod,
  'manifest daemonset --vip 10.0.0.100 --secret-name holdfast --agent-config /etc/agent.yaml',
  'manifest install --address-range 10.0.0.200/29',
  'manifest crds',
  'migrate plan --resources --metallb metallb.yaml',
]) {
  test(`holdfast ${line} prints the same as on Linux`, () => assertAsOnLinux(line));
}

test('migrate plan reads keepalived.conf', async () => {
  const { code, stdout, stderr } = await wine.holdfast(
    'migrate',
    'plan',
    '--keepalived',
    'keepalived.conf',
  );
  assert.equal(code, 0);
  assert.match(stdout, /address: 10\.0\.0\.100/);
  assert.match(stderr, /^BLOCKING +keepalived\.conf:1 /m);
});

test('other commands say that they need Linux', async () => {
  for (const line of ['agent', 'status', 'migrate run']) {
    const { code, stderr } = await wine.holdfast(...line.split(' '));
    assert.match(stderr, /^holdfast: .* needs Linux.*\n$/);
    assert.equal(code, 1);
  }
});

test('local serves a client while one API server dies', async () => {
  const [dying] = await ApiServer.startAll(lab.hosts);
  const cluster = await Cluster.form(lab);
  const n1 = lab.host('n1');
  await untilHealthy(lab.hosts);
  const { token } = (await n1.json(['token', 'create', '--local'])) as { token: string };
  const joined = await succeed(
    'local',
    'join',
    n1.address,
    '--token',
    token,
    '--ca-hash',
    cluster.init.caHash,
  );
  assert.match(joined, /holdfast local run --data-dir C:\\users\\/);
  wine.start('local', 'run');
  await until(() => wine.log().includes('local.serves'), {
    what: 'the proxy',
    saw: () => wine.log(),
  });
  await using traffic = await Traffic.start(lab.client, {
    address: '127.0.0.1',
    port: apiServerPort,
    everyMs: 20,
  });
  await untilServedBy(traffic, ['n1', 'n2']);

  // No member is left to report the death.
  for (const host of lab.hosts) await host.killAgent();
  await dying?.stop();
  const diedAt = (await traffic.report()).until;
  await untilServedBy(traffic, ['n2']);

  const { failures } = await traffic.report();
  assert.deepEqual(
    failures.filter(({ started }) => started > diedAt),
    [],
  );
  assert.match(await succeed('local', 'status', '--check'), /1 of 2 API servers answer/);
  assert.match(
    (await wine.holdfast('local', 'leave')).stderr,
    /is running.*stop `holdfast local run`/,
  );
});

test('it runs from the sources, as when npm installs it from a git URL', async () => {
  rmSync(join(wine.directory, 'node_modules/holdfast/dist'), { recursive: true });
  await assertAsOnLinux(pod);
});
