/**
 * Members that do not forward IP packets, one of them with a private network behind it. Every
 * frontend is served there, and a neighbor cannot use that member as a gateway.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../../packaging/bundle.ts';
import type { DoctorDocument } from '../../../src/cli/doctor/check.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { waitForPaths } from '../harness/data-paths.ts';
import { moveTo } from '../harness/hand-over.ts';
import type { Host } from '../harness/host.ts';
import { addPod, type Pod, routeToPod } from '../harness/pods.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { fetchFrom } from '../harness/reach.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { untilHealthy } from '../harness/service.ts';
import { changeSpec } from '../harness/spec.ts';

const natPort = apiServerPort + 1;
const privateAddresses = ['10.244.1.2', 'fd44:1::2'];
const COUNT = 30;
let privateHost: Pod;

const scenario = scenarios({
  ipv6: true,
  forwards: false,
  form: async (lab) => {
    const host = lab.host('n1');
    privateHost = await addPod(lab, host, 1);
    await host.setForwarding(0);
    await routeToPod(lab.client, host, 1);
    return Cluster.form(lab, {});
  },
  prepare: async (scene) => {
    const { hosts, vips } = scene.lab;
    await changeSpec(scene, (spec) => {
      const [first] = spec.frontends as object[];
      const nat = { ...first, port: natPort, dataPath: 'nftables' };
      const servers = hosts.map(({ address6 }) => ({ address: address6, port: apiServerPort }));
      const six = { ...nat, name: 'six', vip: vips[1], backends: { static: servers } };
      // The relay supports no backup servers, so `auto` needs NAT or the proxy.
      const backups = hosts.map(({ address }, at) => ({
        address,
        port: apiServerPort,
        backup: at === 0,
      }));
      const auto = { ...first, name: 'auto', port: natPort + 1, backends: { static: backups } };
      spec.frontends = [{ ...first, name: 'relayed' }, { ...nat, name: 'four' }, six, auto];
    });
  },
});

/** Waits until n1 holds the VIPs, and sends clients to the other hosts on every frontend. */
async function untilBalancing(scene: Scene, path: string, six = path): Promise<Host> {
  const { lab } = scene;
  await scene.cluster.settled();
  await moveTo(lab.host('n1'));
  await scene.observer.waitForHolder(lab.vip, (name) => name === 'n1');
  await waitForPaths(scene, { relayed: 'relay', four: path, six, auto: path });
  const ends = [apiServerPort, natPort, natPort + 1].map((port) => `${lab.vip}:${port}`);
  for (const end of [...ends, `[${lab.vips[1]}]:${natPort}`]) {
    await until(
      async () => {
        const answers = await fetchFrom(lab.client, Array(COUNT).fill(`line://${end}/whoami`));
        const reached = (name: string): boolean => answers.some(({ body }) => body.includes(name));
        return answers.every(({ error }) => error === null) && ['n2', 'n3'].every(reached);
      },
      { what: `answers from the other hosts at ${end}` },
    );
  }
  await untilHealthy(lab.hosts);
  return lab.host('n1');
}

/** Counts the pings that arrive, because a packet that gets no reply has leaked all the same. */
async function assertClosed({ lab }: Scene): Promise<void> {
  const count = (): Promise<string> => shell(privateHost, 'nstat -asz IcmpInEchos Icmp6InEchos');
  const before = await count();
  const pings = privateAddresses.map((address) => `ping -c 3 -i 0.2 -w 2 ${address} &`);
  await shell(lab.client, `${pings.join(' ')} wait`);
  assert.equal(await count(), before, 'packets have reached the private network');
}

async function doctorWarnings(host: Host): Promise<string> {
  const { stdout } = await host.cli(['doctor', '-o', 'json']);
  return (JSON.parse(stdout) as DoctorDocument).checks
    .filter(({ name, status }) => name.endsWith('-forward') && status !== 'ok')
    .map(({ message }) => message)
    .join('\n');
}

scenario('the proxy serves in place of NAT, and the host is left as it was', async (scene) => {
  const host = await untilBalancing(scene, 'proxy');
  await assertClosed(scene);
  const changed = /forward(ing)? = [^0]|accept_ra = 2|send_redirects = 0/;
  assert.doesNotMatch(
    await shell(host, "sysctl -a -r '^net[.]ipv[46][.](conf|ip_forward$)'"),
    changed,
  );
  for (const text of [await host.must(['status']), await doctorWarnings(host)]) {
    assert.match(text, /net\.ipv4\.ip_forward is 0/);
    assert.match(text, /net\.ipv6\.conf\.all\.forwarding is 0/);
  }
});

scenario('a client on another interface gets no backend that it cannot reach', async (scene) => {
  const { vip } = scene.lab;
  const host = await untilBalancing(scene, 'proxy');
  const servers = async (): Promise<string> => {
    const urls = Array<string>(6).fill(`line://${vip}:${apiServerPort}/whoami`);
    const answers = await fetchFrom(privateHost, urls);
    const names = answers.map(({ error, body }) => error ?? /n\d/.exec(body)?.[0]);
    return [...new Set(names)].sort().join();
  };
  assert.equal(await servers(), 'n1');
  assert.match(await shell(privateHost, 'nstat -asz TcpExtTCPSynRetrans'), /Retrans +0 /);
  await scene.server('n1').setMode(500);
  await until(async () => (await servers()) === 'n2,n3', { what: 'answers from the other hosts' });
  await scene.server('n1').setMode('ok');
  await host.setForwarding(1);
  await until(async () => (await servers()) === 'n1,n2,n3', { what: 'answers from every host' });
  await host.setForwarding(0);
});

scenario('the agent follows the forwarding sysctl of a single interface', async (scene) => {
  const { lab } = scene;
  const host = await untilBalancing(scene, 'proxy');
  await host.setForwarding(1);
  await untilBalancing(scene, 'nftables');
  for (const address of privateAddresses) await shell(lab.client, `ping -c 1 -w 30 ${address}`);
  assert.equal(await doctorWarnings(host), '');

  await shell(host, 'sysctl -qw net.ipv4.conf.eth0.forwarding=0');
  await untilBalancing(scene, 'proxy', 'nftables');
  assert.match(await doctorWarnings(host), /^net\.ipv4\.conf\.eth0\.forwarding is 0/);
  await shell(host, 'sysctl -qw net.ipv4.conf.eth0.forwarding=1');
  await untilBalancing(scene, 'nftables');
  await host.setForwarding(0);
});

scenario("with the guide's rule, NAT works and the host is no router", async (scene) => {
  const host = scene.lab.host('n1');
  const guide = readFileSync(join(root, 'docs/guides/load-balancing.md'), 'utf8');
  const [input = ''] = /^table inet no_router .*?^}\n/ms.exec(guide) ?? assert.fail('no rule');
  assert.equal((await host.exec(['nft', '-f', '-'], { input })).stderr, '');
  await host.setForwarding(1);
  await untilBalancing(scene, 'nftables');
  await assertClosed(scene);
});
