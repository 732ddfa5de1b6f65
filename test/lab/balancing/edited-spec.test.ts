/**
 * The host that ran `init` keeps the first spec as its snapshot, and all later edits in its log.
 * When its agent restarts, the connections of a frontend that was added later must survive.
 */
import assert from 'node:assert/strict';
import { relaying } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { lasting, until } from '../harness/clock.ts';
import { waitForPaths } from '../harness/data-paths.ts';
import type { Host } from '../harness/host.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { changeSpec } from '../harness/spec.ts';
import type { Traffic } from '../harness/traffic.ts';

const STREAMS = 100;
/** Within this time, the client of a hanging watch sends a keepalive, and is reset. */
const KEEP_ALIVES_MS = 3_000;
const port = apiServerPort + 1;

const scenario = scenarios({
  prepare: async (scene) => {
    await changeSpec(scene, (spec) => {
      const [first] = spec.frontends as object[];
      spec.frontends.push({ ...first, name: 'added', port });
    });
    await untilRelayed(scene);
  },
});

async function untilRelayed(scene: Scene): Promise<void> {
  await scene.cluster.settled();
  await relaying(scene);
  await waitForPaths(scene, { 'kube-apiserver': 'relay', added: 'relay' });
}

/** Watches, on which only the server sends. A client's packet would renew its conntrack entry. */
function watchesOn(scene: Scene, host: Host): Promise<Traffic> {
  return until(
    async () => {
      const traffic = await scene.traffic({ port, everyMs: 0, streams: STREAMS });
      if ((await traffic.report()).streamServers.includes(host.name)) return traffic;
      await traffic.stop();
      return undefined;
    },
    { what: `watches on the server of ${host.name}` },
  );
}

for (const end of ['stopAgent', 'killAgent'] as const) {
  scenario(`${end}: an added frontend keeps its watches on the first host`, async (scene) => {
    const host = scene.lab.host('n1');
    await using traffic = await watchesOn(scene, host);

    await host[end]();
    await host.startAgent();
    await untilRelayed(scene);
    await lasting(KEEP_ALIVES_MS);

    const { streamEnds, openStreams } = await traffic.report();
    assert.deepEqual({ streamEnds, openStreams }, { streamEnds: [], openStreams: STREAMS });
  });
}
