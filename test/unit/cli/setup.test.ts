/** `--for` and `--now` of `init`, `join` and `bootstrap`. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { type InitOptions, requestOf } from '../../../src/cli/commands/init.ts';
import {
  chosenDistribution,
  nextStepsText,
  withDetectedPorts,
} from '../../../src/cli/setup/distribution.ts';
import { untilServing } from '../../../src/cli/setup/start.ts';
import type { Context } from '../../../src/cli-common/context.ts';
import {
  apiEndpointOf,
  distributionNamed,
  distributions,
} from '../../../src/cluster/distributions.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { readEnvironment } from '../../../src/config/env.ts';
import { healthy, withoutHolder } from './documents.ts';
import { command } from './world.ts';

const having =
  (...paths: readonly string[]) =>
  (path: string): boolean =>
    paths.includes(path);

async function portsOf(flags: Partial<InitOptions>, ...files: readonly string[]): Promise<string> {
  const defaults = { vipPort: '6443', backendPort: '6443', clusterName: 'c', name: 'n1' };
  const options = { ...defaults, vip: '10.0.0.100', frontend: [], ...flags };
  const request = await requestOf({ environment: readEnvironment({}, 1) } as Context, options);
  const { frontends } = withDetectedPorts(options, request, having(...files));
  return frontends.map(({ port, check }) => `${port}:${check}`).join();
}

test('--for selects the frontends, and detection does unless some are given', async () => {
  const k0s = '/usr/local/bin/k0s';
  assert.equal(await portsOf({ for: 'k0s' }), '8132:tcp,9443:tcp');
  assert.equal(await portsOf({ for: 'rke2' }, k0s), '9345:tcp');
  assert.equal(await portsOf({ for: 'k0s', frontend: ['9443:https'] }), '9443:https,8132:tcp');
  assert.equal(await portsOf({}, k0s), '8132:tcp,9443:tcp');
  assert.equal(await portsOf({ frontend: ['80'] }, k0s), '80:tcp');
  for (const flags of [{ for: 'none' }, { for: 'k3s' }, { beside: true }])
    assert.equal(await portsOf(flags, k0s), '');
  assert.equal(chosenDistribution({}, having(k0s, '/usr/bin/kubeadm')), undefined);
});

test('the next steps name the VIP, and do not install a distribution that runs', () => {
  const rke2 = defined(distributionNamed('rke2'), 'RKE2');
  const api = { host: 'fd00::100', port: 6443 };
  assert.match(nextStepsText(rke2, api, true, having()), /tls-san\+: \["fd00::100"\]/);
  assert.match(nextStepsText(rke2, api, false, having()), /https:\/\/\[fd00::100\]:9345/);
  const running = nextStepsText(rke2, api, true, having(rke2.kubeconfig));
  assert.match(running, /^RKE2 already runs.*must include fd00::100/);
  assert.doesNotMatch(running, /curl/);
});

function stepsFor(name: string, vip: string, advertise: string, isFirst: boolean): string {
  const frontends = [
    { name: 'kube-apiserver', vip, port: 6443, backends: { members: { port: 6443 } } },
  ];
  const { spec } = parseSpecDocument(
    { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [{ address: vip }], frontends } },
    { unsupportedDataPath: () => null },
  );
  const api = defined(apiEndpointOf(spec, advertise), 'the API endpoint');
  return nextStepsText(defined(distributionNamed(name), name), api, isFirst, having());
}

test('the steps for kubeadm enable IP forwarding first, which kubeadm requires', () => {
  for (const isFirst of [true, false]) {
    const steps = stepsFor('kubeadm', '10.0.0.100', '10.0.0.11:7443', isFirst);
    assert.match(
      steps,
      /^ {2}sysctl -w net.ipv4.ip_forward=1 > \/etc\/sysctl.d\/\S+\n {2}kubeadm /m,
    );
    assert.doesNotMatch(steps, /IPv6|advertise/);
  }
});

test('with an IPv6 VIP, the steps name the address of the host', () => {
  for (const isFirst of [true, false]) {
    const steps = (name: string, advertise = '[fd00::11]:7443'): string =>
      stepsFor(name, 'fd00::100', advertise, isFirst);
    for (const { name } of distributions) assert.match(steps(name), /fd00::11\b/, name);
    assert.match(steps('kubeadm'), /^ {2}kubeadm .* --apiserver-advertise-address fd00::11\b/m);
    assert.match(steps('kubeadm'), /--node-ip=fd00::11\b/);
    assert.match(steps('kubeadm'), /^ {2}sysctl .* net.ipv6.conf.all.forwarding=1 /m);
    assert.equal(/--service-cidr fd00:/.test(steps('kubeadm')), isFirst);
    assert.match(steps('kubeadm', 'n1.example:7443'), /advertise-address HOST-ADDRESS/);
    assert.doesNotMatch(steps('kubeadm', '10.0.0.11:7443'), /advertise-address/);
  }
});

test('the printed steps keep what a configuration file already says', () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'holdfast-steps-'));
  const api = { host: '10.0.0.100', port: 6443 };
  const fileAfter = (name: string, before: string | null): string => {
    const file = join(directory.path, `${name}-${before?.length}.yaml`);
    if (before !== null) writeFileSync(file, before);
    const steps = defined(distributionNamed(name), name).first(api);
    const step = defined(
      steps.find((it) => it.includes('printf')),
      'the step that writes',
    );
    spawnSync('sh', ['-c', step.replace(/\/etc\/\S+\.yaml/, file)]);
    return readFileSync(file, 'utf8');
  };
  assert.equal(fileAfter('rke2', 'tls-san: [api]\n'), 'tls-san: [api]\ntls-san+: ["10.0.0.100"]\n');
  assert.equal(fileAfter('k0s', 'spec: {}\n'), 'spec: {}\n');
  assert.match(fileAfter('k0s', null), /externalAddress: "10.0.0.100"/);
  assert.match(`${distributionNamed('k3s')?.beforeServices}`, /`disable\+: \[servicelb\]`/);
});

test('the printed steps write a token only to a file that other users cannot read', () => {
  const api = { host: '10.0.0.100', port: 6443 };
  const steps = distributions.flatMap((it) => [...it.first(api), ...it.others(api)]);
  const writes = steps.filter((step) => /token.* >>? \//.test(step));
  assert.equal(writes.length, 2);
  for (const step of writes) assert.match(step, /^\(umask 077; /);
});

test('the steps for k3s leave ServiceLB on, and say when to turn it off', () => {
  const k3s = defined(distributionNamed('k3s'), 'k3s');
  const api = { host: '10.0.0.100', port: 6443 };
  assert.doesNotMatch(k3s.summary(api), /servicelb/);
  for (const isFirst of [true, false]) {
    const text = nextStepsText(k3s, api, isFirst, having());
    assert.doesNotMatch(text, /^ {2}.*servicelb/m);
    assert.match(text, /^Only if Holdfast is to serve Services too.*^ {2}curl /ms);
  }
});

test('flags that contradict each other are refused', async () => {
  const cases = {
    'init --vip 10.0.0.100 --now --data-dir /nonexistent': /--now cannot be combined with --data/,
    'bootstrap --vip 10.0.0.100 --now --run': /--now cannot be combined with --run/,
    'init --for k0s --data-dir /nonexistent': /--for needs --vip/,
    'init --for talos': /Allowed choices are kubeadm, k3s, rke2, k0s, none/,
  };
  for (const [line, expected] of Object.entries(cases)) {
    const { code, err } = await command(line.split(' '));
    assert.match(err, expected);
    assert.equal(code, 2);
  }
});

/** An agent with these answers, the last of them forever. Waiting advances the time at once. */
function contextWith(...answers: (StatusDocument | Error)[]): Context {
  let nowMs = 0;
  const status = async (): Promise<StatusDocument | undefined> => {
    const answer = answers.length > 1 ? answers.shift() : answers[0];
    if (answer instanceof Error) throw answer;
    return answer;
  };
  const after = (delayMs: number, callback: () => void): object => {
    nowMs += delayMs;
    queueMicrotask(callback);
    return { cancel: () => undefined };
  };
  const connect = async (): Promise<object> => ({ status, close: () => undefined });
  return { clock: { now: () => nowMs, after }, connect } as unknown as Context;
}

test('--now waits for a holder, accepts a lasting DEGRADED, and says why it gives up', async () => {
  const degraded: StatusDocument = { ...healthy, verdict: 'degraded' };
  const down = new Error('the agent is not running');
  assert.equal(
    await untilServing(contextWith(down, withoutHolder, degraded, healthy), {}),
    healthy,
  );
  assert.equal(await untilServing(contextWith(degraded), {}), degraded);
  await assert.rejects(untilServing(contextWith(down), {}), /after 90 s: the agent is not running/);
  await assert.rejects(untilServing(contextWith(withoutHolder), {}), { code: 'not-started' });
});
