/**
 * `holdfast events`: one timeline of VIP, member and backend events from all members. Unreachable
 * members are named. Without an agent, it shows this host's own event log.
 */
import { type Millis, sleep } from '../../base/clock.ts';
import { errorCode } from '../../base/errors.ts';
import {
  type Context,
  type ExitCode,
  type OutputOptions,
  pathsOf,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { isSpeaker } from '../../cluster/state/roles.ts';
import { inOneOrder } from '../../events/order.ts';
import { Timeline, type TimelineEntry } from '../../events/timeline.ts';
import { type ReadEvents, Reader } from '../events/gather.ts';
import { sinceValue } from '../events/since.ts';
import { timelineText } from '../events/text.ts';

interface EventsOptions extends OutputOptions {
  readonly since?: string;
  readonly follow?: boolean;
}

const POLL_EVERY_MS: Millis = 1_000;
/**
 * With `--follow`, an event is shown only once it is this old. Several members may record the same
 * event, and each writes it to disk up to a second later. By this time all have done so, and their
 * records can be shown as one line.
 */
const SETTLED_MS: Millis = 3_000;

export const registerEvents: Register = (program, context, setExitCode) => {
  withOutput(
    program.command('events').description('show the event history of VIPs, members and backends'),
  )
    .option('--since <time>', 'how long ago (90m, 7d), or a time in UTC', '24h')
    .option('-f, --follow', 'stream new events')
    .action(async (options: EventsOptions) => setExitCode(await printTimeline(context, options)));
};

/** The output of `holdfast events --since SINCE`, with its warnings. */
export async function eventsText(
  context: Context,
  options: OutputOptions,
  since: string,
): Promise<string> {
  const { output: _, ...rest } = options;
  const parts: string[] = [];
  const collect = (text: string): void => void parts.push(text);
  const terminal = { ...context.terminal, out: collect, err: collect };
  await printTimeline({ ...context, terminal }, { ...rest, since });
  return parts.join('');
}

async function printTimeline(context: Context, options: EventsOptions): Promise<ExitCode> {
  const { clock, terminal } = context;
  const sinceWallMs = sinceValue(options.since ?? '24h', clock.wallNow());
  const reader = new Reader(clock, (sentence) => terminal.err(`warning: ${sentence}\n`));
  const timeline = new Timeline();
  const hear = async (): Promise<boolean> => {
    const memberLogs = await gather(context, options, reader, sinceWallMs);
    for (const seen of inOneOrder(memberLogs)) timeline.add(seen);
    return memberLogs.length > 0;
  };
  const isHeard = await hear();
  const first = timeline.flush().filter(({ at }) => Date.parse(at) >= sinceWallMs);
  show(context, options, first);
  if (options.follow !== true) {
    if (isHeard && first.length === 0) terminal.err('no events in this period\n');
    return isHeard ? 0 : 1;
  }
  while ((await terminal.drain?.()) !== false) {
    await sleep(clock, POLL_EVERY_MS);
    await hear();
    show(context, options, timeline.flush(clock.wallNow() - SETTLED_MS));
  }
  return 0;
}

async function gather(
  context: Context,
  options: EventsOptions,
  reader: Reader,
  sinceWallMs: number,
) {
  try {
    return await withAgent(context, options, async (agent) => {
      const { members, self } = await agent.status({ linearizable: false });
      const queried = members.filter((member) => member.id === self.id || !isSpeaker(member));
      const names = queried.length === 0 ? [self.name] : queried.map(({ name }) => name);
      const read: ReadEvents = ({ member, ...part }) =>
        agent.readEvents({ ...part, member: member === self.name ? null : member });
      return reader.read(read, names, sinceWallMs);
    });
  } catch (error) {
    if (errorCode(error) !== 'agent-down') throw error;
    const { openOwnRecord } = await import('../events/own-record.ts');
    const { name, read } = await openOwnRecord(pathsOf(options), context.clock);
    reader.warnOnce('agent', "the agent is not running, so only this host's events are shown");
    return reader.read(read, [name], sinceWallMs);
  }
}

function show(context: Context, options: EventsOptions, reported: readonly TimelineEntry[]): void {
  const { out } = context.terminal;
  if (options.output === 'json') for (const each of reported) out(`${JSON.stringify(each)}\n`);
  else out(timelineText(reported));
}
