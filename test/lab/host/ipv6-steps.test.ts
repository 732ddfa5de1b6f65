/** On a host that has only IPv6, the real kubeadm runs the command that `init` prints. */
import assert from 'node:assert/strict';
import { X509Certificate } from 'node:crypto';
import { copyFileSync, globSync, mkdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { canonicalIp } from '../../../src/base/ip.ts';
import { binary, kubernetesVersion } from '../../kubernetes/binaries.ts';
import { until } from '../harness/clock.ts';
import { createLab } from '../harness/lab.ts';
import { must } from '../harness/shell.ts';

const [own, vip] = ['fd00::11', 'fd00::100'];
/** All but the phases that write the certificates and the static pods. */
const skipped =
  'preflight,kubeconfig,kubelet-start,wait-control-plane,upload-config,upload-certs,' +
  'mark-control-plane,bootstrap-token,kubelet-finalize,addon,show-join-command';

test("the printed kubeadm init uses the host's own address, and doctor warns", async () => {
  await using lab = await createLab({ hosts: 1 });
  const n1 = lab.host('n1');
  const setUp = [
    'addr flush dev eth0 scope global',
    `addr add ${own}/64 dev eth0 nodad`,
    'route add ::/0 via fd00::1',
  ];
  await must(['ip', '-n', n1.namespace, '-batch', '-'], { input: `${setUp.join('\n')}\n` });
  const printed = await n1.must(['init', '--vip', vip, '--name', 'n1', '--for', 'kubeadm']);
  await n1.startAgent();
  await until(async () => (await n1.exec(['ip', '-6', 'addr'])).stdout.includes(vip), {
    what: 'the VIP to be held',
  });

  const [, flags = ''] = defined(/^ {2}kubeadm (init .*)$/m.exec(printed), 'the kubeadm command');
  const output = join(n1.directory, 'kubeadm');
  mkdirSync(output);
  const dryRun = ['--dry-run', '--skip-phases', skipped, '--kubernetes-version', kubernetesVersion];
  const env = ['env', '-i', `KUBEADM_INIT_DRYRUN_DIR=${output}`];
  const { code, stderr } = await n1.exec([
    ...env,
    binary('kubeadm'),
    ...flags.split(' '),
    ...dryRun,
  ]);
  assert.equal(code, 0, stderr);
  const written = (name: string): string =>
    readFileSync(defined(globSync(`${output}/**/${name}`)[0], name), 'utf8');
  const names = new X509Certificate(written('peer.crt')).subjectAltName ?? '';
  const addresses = [...names.matchAll(/IP Address:([\w:.]+)/g)].map(([, ip = '']) =>
    canonicalIp(ip),
  );
  assert.deepEqual([addresses.includes(own), addresses.includes(vip)], [true, false], names);
  assert.match(written('kube-apiserver.yaml'), /--advertise-address=fd00::11\n/);
  assert.match(written('kube-apiserver.yaml'), /--service-cluster-ip-range=fd00:/);

  const doctor = async (): Promise<string> => (await n1.cli(['doctor'])).stdout;
  assert.match(await doctor(), /WARN +vip-advertised +Kubernetes can take the VIP/);
  const etcd = join(n1.directory, 'etcd');
  copyFileSync('/bin/sh', etcd);
  const flag = `--initial-advertise-peer-urls=https://[${vip}]:2380`;
  const child = n1.spawn([etcd, '-c', 'echo started; sleep 600; exit', flag], { log: 'etcd' });
  await until(() => child.log().includes('started'), { what: 'the stand-in for etcd' });
  assert.match(await doctor(), /WARN +vip-advertised +the API server or etcd advertises the VIP/);
});
