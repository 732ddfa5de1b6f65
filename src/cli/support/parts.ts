/**
 * Lists the parts of a support bundle. If several parts come from the same source, that source is
 * queried only once.
 */

import { type Context, type OutputOptions, pathsOf, withAgent } from '../../cli-common/context.ts';
import { agentDocument } from '../../config/agent-config.ts';
import { readAgentConfig } from '../../config/agent-file.ts';
import { withoutArguments } from '../../config/hooks-config.ts';
import { eventsText } from '../commands/events.ts';
import { readStatus } from '../commands/status.ts';
import { doctorText, documentOf } from '../doctor/check.ts';
import { gather } from '../doctor/gather.ts';
import { hostChecks } from '../doctor/host-checks.ts';
import { nodeChecks } from '../doctor/node-checks.ts';
import { readSpecOffline } from '../offline.ts';
import { statusText } from '../status-text.ts';
import { formatYaml } from '../yaml.ts';
import type { Part } from './bundle.ts';
import { kernelDeps } from './kernel.ts';
import { readFiles, readJournal, readMetrics, readUnit, readVersions } from './node.ts';

export function supportParts(context: Context, options: OutputOptions): readonly Part[] {
  const paths = pathsOf(options);
  const status = once(() => readStatus(context, options));
  const findings = once(() => gather(context, options));
  const part = (name: string, what: string, read: Part['read']): Part => ({ name, what, read });
  return [
    part('versions.txt', 'versions of Holdfast and the platform', readVersions),
    part('status.txt', 'output of `holdfast status`', async () =>
      statusText(await status(), context.clock.wallNow()),
    ),
    part('status.json', 'the status as JSON', async () => JSON.stringify(await status(), null, 2)),
    part('doctor.txt', 'output of `holdfast doctor`', async () => {
      const facts = await findings();
      return doctorText(documentOf([...nodeChecks(facts), ...hostChecks(facts)]));
    }),
    part('events.txt', 'output of `holdfast events --since 7d`', () =>
      eventsText(context, options, '7d'),
    ),
    part('spec.yaml', "this node's copy of the cluster spec", async () =>
      formatYaml(await readSpec(context, options)),
    ),
    part('agent.yaml', "this node's own configuration", async () => {
      const { hooks, ...config } = await readAgentConfig(paths.config);
      return formatYaml(
        agentDocument(hooks ? { ...config, hooks: withoutArguments(hooks) } : config),
      );
    }),
    part('files.txt', "names and sizes of the node's files", () => readFiles(paths)),
    part('unit.txt', 'the systemd unit and its state', readUnit),
    part('journal.txt', 'the last lines of its log', readJournal),
    part('metrics.txt', 'Prometheus metrics', () => readMetrics(paths)),
    ...kernelDeps(async () => (await findings()).vips, paths),
  ];
}

async function readSpec(context: Context, options: OutputOptions): Promise<unknown> {
  try {
    return await withAgent(context, options, (agent) => agent.getSpec({ local: true }));
  } catch {
    return readSpecOffline(pathsOf(options));
  }
}

function once<T>(ask: () => Promise<T>): () => Promise<T> {
  let answer: Promise<T> | null = null;
  return () => {
    answer ??= ask();
    return answer;
  };
}
