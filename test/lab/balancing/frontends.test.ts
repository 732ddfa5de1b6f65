/** A second port from the first day (`init --frontend`), as RKE2's supervisor needs it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ApiServer } from '../harness/api-server.ts';
import { until, untilEqual } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { createLab } from '../harness/lab.ts';

test('init --frontend 9345:tcp serves that port on the VIP too', async () => {
  const lab = await createLab({ hosts: 1 });
  try {
    const [host] = lab.hosts;
    assert.ok(host !== undefined);
    // A probe ends with a reset, which may come before the greeting has left.
    const greet = "(s) => s.on('error', () => undefined).end('supervisor')";
    const serve = `require('node:net').createServer(${greet}).listen(9345, '::')`;
    host.spawn([process.execPath, '-e', serve], { log: 'supervisor' });
    const cluster = await Cluster.initialise(lab, host, ['--frontend', '9345:tcp']);
    const status = await until(
      async () => {
        const { frontends } = await cluster.status(host);
        const up = frontends.find(({ port }) => port === 9345)?.backends[0]?.state === 'up';
        return up ? frontends : undefined;
      },
      { what: 'the second frontend to have a backend' },
    );
    assert.deepEqual(status.map(({ port }) => port).sort(), [6443, 9345]);

    const ask = `require('node:net').connect(9345, '${lab.vip}').pipe(process.stdout)`;
    await until(
      async () => (await lab.client.exec([process.execPath, '-e', ask])).stdout === 'supervisor',
      { what: 'an answer through the second port' },
    );
  } finally {
    await lab.close();
  }
});

/** Prints the greetings of twelve connections, one after the other. */
const askTwelveTimes = `for (let count = 0; count < 12; count++)
  console.log(String(await require('node:net').connect(9345, process.argv[1]).toArray()))`;

test('with --for rke2, joins prefer the servers whose API server runs', async () => {
  await using lab = await createLab({ hosts: 2 });
  const [first, joining] = [lab.host('n1'), lab.host('n2')];
  const [firstSupervisor, secondSupervisor] = [first, joining].map((host) => {
    const greet = `(s) => s.on('error', () => undefined).end('${host.name}')`;
    const serve = `require('node:net').createServer(${greet}).listen(9345, '::')`;
    return host.spawn([process.execPath, '-e', serve], { log: 'supervisor' });
  });
  // RKE2's API servers refuse anonymous requests.
  const apiServers: ApiServer[] = [];
  const startApiServer = async (host: Host): Promise<void> => {
    apiServers.push(...(await ApiServer.startAll([host], 6443)));
    await apiServers.at(-1)?.setMode(401);
  };
  await startApiServer(first);
  const cluster = await Cluster.initialise(lab, first, ['--for', 'rke2']);
  await cluster.join(joining);
  const states = async (): Promise<unknown> => {
    const { frontends } = await cluster.status(first);
    return frontends.find(({ port }) => port === 9345)?.backends.map(({ state }) => state);
  };
  const reached = async (host: Host): Promise<unknown> => {
    const script = `(async () => { ${askTwelveTimes} })()`;
    const { stdout, stderr } = await host.exec([process.execPath, '-e', script, lab.vip]);
    return [...new Set(`${stdout}${stderr}`.trim().split('\n'))].sort();
  };

  await untilEqual('only the first server to be up', states, ['up', 'down']);
  await untilEqual('the VIP to serve', () => reached(lab.client), ['n1']);
  assert.deepEqual(await reached(joining), ['n1']);

  await startApiServer(joining);
  await untilEqual('both servers to get joins', () => reached(lab.client), ['n1', 'n2']);

  // RKE2's agents need the supervisor to start, also while no API server runs.
  await Promise.all(apiServers.map((server) => server.setMode('refuse')));
  await untilEqual('both API servers to be down', states, ['down', 'down']);
  await untilEqual('both supervisors to serve', () => reached(lab.client), ['n1', 'n2']);
  await Promise.all(apiServers.map((server) => server.setMode(401)));
  await untilEqual('both API servers to be up', states, ['up', 'up']);

  // `systemctl stop rke2-server` closes port 9345, and leaves the API server's pod running.
  await firstSupervisor?.stop();
  assert.deepEqual(await reached(lab.client), ['n2']);

  await secondSupervisor?.stop();
  await Promise.all(apiServers.map((server) => server.setMode('refuse')));
  const reason = async (): Promise<boolean> => {
    const { frontends } = await cluster.status(first);
    const { dataPathReason } = frontends.find(({ port }) => port === 9345) ?? {};
    return dataPathReason?.includes('connections are refused') === true;
  };
  await until(reason, { what: 'status to say that nothing serves the port' });
});
