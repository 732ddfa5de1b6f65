/** The signals that operators send keepalived and HAProxy, sent to all of an agent's processes. */
import assert from 'node:assert/strict';
import { lasting, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { scenarios } from '../harness/scene.ts';
import { balanceInUserSpace } from '../harness/user-space.ts';

/** A debugger that a signal has woken listens well within this time. */
const QUIET_MS = 1_500;

const scenario = scenarios({ hosts: 1, prepare: balanceInUserSpace });

/** The listening TCP sockets, each with the ID of its process. */
async function listeners(host: Host): Promise<string[]> {
  const { stdout } = await host.exec(['ss', '-Hltnp']);
  return stdout.split(/\s+/).sort();
}

for (const signal of ['SIGUSR1', 'SIGUSR2', 'SIGHUP'] as const) {
  scenario(`${signal} opens no port, and ends neither the agent nor its proxy`, async (scene) => {
    const holder = await scene.holder();
    await using traffic = await scene.traffic({ streams: 2, everyMs: 0 });
    const before = await listeners(holder);
    assert.ok(new Set(before.join(' ').match(/pid=\d+/g)).size >= 3, 'agent, proxy and server');

    holder.agent.signalGroup(signal);
    await lasting(QUIET_MS);

    assert.deepEqual(await listeners(holder), before);
    assert.equal((await traffic.report()).openStreams, 2);
    if (signal === 'SIGUSR1') return;
    const line = new RegExp(`agent.signal-ignored.*${signal}.*reloads nothing`);
    await until(() => line.test(holder.agent.log()), { what: 'the line in the log' });
  });
}
