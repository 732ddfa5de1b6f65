/** Hooks follow a control-plane VIP and a Service VIP from host to host. */
import assert from 'node:assert/strict';
import { appendFileSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { asUnit } from '../harness/as-unit.ts';
import { until } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import { untilStatus, untilWarning } from '../harness/service.ts';

const serviceVip = '10.77.0.150';
const script = `#!/bin/sh
if [ -e "$0.fail" ] && [ "$HOLDFAST_EVENT" = acquire ]; then echo provider is down >&2; exit 1; fi
echo "$HOLDFAST_EVENT $HOLDFAST_VIP_KIND $HOLDFAST_VIP $HOLDFAST_NODE $HOLDFAST_EPOCH" >>"$0.log"
`;
let lab: Lab;
let hook: string;

before(async () => {
  lab = await createLab();
  hook = join(lab.directory, 'hook');
  writeFileSync(hook, script, { mode: 0o700 });
  writeFileSync(`${hook}.log`, '');
  writeFileSync(`${hook}.fail`, '');
  const services = [{ key: 'default/web', uid: 'web', ports: [{ protocol: 'tcp', port: 80 }] }];
  const cluster = await formSeeded(
    lab,
    {
      timing: { heartbeatMs: 100, promiseMs: 2_500, jitterMs: 400 },
      pools: [
        {
          name: 'main',
          addresses: [`${serviceVip}/32`],
          interface: null,
          namespaces: [],
          autoAssign: true,
        },
      ],
      allocations: [
        { address: serviceVip, pool: 'main', services, sharingKey: '', localMembers: null },
      ],
    },
    [],
  );
  await Promise.all(lab.hosts.slice(1).map((host) => host.must(cluster.joinArgs(host))));
  await lab.host('n1').stopAgent();
  const hooks = JSON.stringify({ acquire: { command: [hook] }, release: { command: [hook] } });
  for (const host of lab.hosts) {
    appendFileSync(join(host.dataDir, 'agent.yaml'), `hooks: ${hooks}\n`);
    host.agentWrapper = asUnit([lab.directory]);
    cluster.count(host);
  }
  await Promise.all(lab.hosts.map((host) => host.startAgent()));
  await cluster.settled();
});
after(() => lab?.close());

/** Waits for a matching run of the hook, and returns the latest. */
async function ran(
  event: string,
  vip: string,
  isWanted: (host: string, epoch: number) => boolean = () => true,
): Promise<{ readonly host: string; readonly epoch: number }> {
  const saw = (): string => readFileSync(`${hook}.log`, 'utf8');
  const pattern = new RegExp(`^${event} ${vip} (\\w+) (\\d+)$`, 'gm');
  return until(
    () =>
      [...saw().matchAll(pattern)]
        .map(([, host = '', epoch]) => ({ host, epoch: Number(epoch) }))
        .findLast(({ host, epoch }) => isWanted(host, epoch)),
    { what: `${event} of ${vip}`, saw },
  );
}

test('every member reports a failing hook until a retry succeeds', async () => {
  for (const host of lab.hosts) {
    for (const vip of [lab.vip, serviceVip]) {
      const { verdict } = await untilWarning(host, new RegExp(`${vip} failed .*provider is down`));
      assert.notEqual(verdict, 'healthy');
    }
  }
  rmSync(`${hook}.fail`);
  for (const host of lab.hosts) {
    await untilStatus(host, 'no failure', ({ warnings }) => !warnings.join().includes('hook'));
  }
});

test('a holder that is cut off runs release, and its successor gets a larger epoch', async () => {
  for (const vip of [`service ${serviceVip}`, `control-plane ${lab.vip}`]) {
    const first = await ran('acquire', vip);
    await lab.switch.cut(first.host);
    await ran('release', vip, (host, epoch) => host === first.host && epoch === first.epoch);
    await ran('acquire', vip, (host, epoch) => host !== first.host && epoch > first.epoch);
    await lab.switch.heal();
  }
});
