/** `holdfast service`: lists the Service VIPs with their holders, and rebalances them. */
import { type Clock, type Millis, sleep } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { ipFamily } from '../../base/ip.ts';
import { count } from '../../base/words.ts';
import {
  type OutputOptions,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { table } from '../../cli-common/table.ts';
import type { Operations, ServiceMoves } from '../../cluster/operations.ts';
import type { ServiceCheck } from '../../cluster/service-probes.ts';
import type { ServiceVipStatus } from '../../cluster/status/document.ts';
import { serviceTable, spreadTable } from '../services-text.ts';

/**
 * The pause between two requests of `service rebalance`. It also lets the new holders claim one
 * batch of VIPs before the next batch moves.
 */
const POLL_MS: Millis = 60;
const PATIENCE_MS: Millis = 30_000;
/**
 * `service check` prints this note when it finds no problem, because it cannot test this case. Its
 * probes run in the host's network namespace, and a client with a macvlan interface is in another.
 */
const macvlanNote =
  "note: a pod or VM with a macvlan interface on the holder's NIC cannot reach the VIP through it";

export const registerService: Register = (program, context, setExitCode) => {
  const service = program
    .command('service')
    .description('list, check and rebalance Services of type LoadBalancer');

  withOutput(service.command('list').description('list all Service VIPs and their holders')).action(
    async (options: OutputOptions) => {
      const { services, verdict, cluster, warnings } = await withAgent(context, options, (agent) =>
        agent.status({ linearizable: false, allServices: true }),
      );
      const mayBeStale = verdict === 'unknown' || verdict === 'down' || !cluster.quorum;
      if (mayBeStale) context.terminal.err(`warning: ${warnings[0]}\n`);
      const order = new Intl.Collator('en', { numeric: true });
      const keyOf = (vip: ServiceVipStatus): string => `${vip.services[0]} ${vip.address}`;
      const vips = (services?.vips ?? []).toSorted((a, b) => order.compare(keyOf(a), keyOf(b)));
      print(
        context,
        options,
        { vips },
        serviceTable(vips, Number.POSITIVE_INFINITY) + spreadTable(vips),
      );
    },
  );

  withOutput(
    service.command('check').description('test each step from a client to the pods of a Service'),
  )
    .argument('<name>', 'the Service, as NAME, NAMESPACE/NAME or its VIP')
    .option('-n, --namespace <name>', 'its namespace, if the name is not unique')
    .action(async (given: string, options: OutputOptions & { readonly namespace?: string }) => {
      const isBareName = !given.includes('/') && ipFamily(given) === null;
      const name = options.namespace && isBareName ? `${options.namespace}/${given}` : given;
      const check = await withAgent(context, options, (agent) => agent.checkService({ name }));
      print(context, options, check, checkText(check));
      setExitCode(check.verdict === 'fail' ? 1 : 0);
    });

  withOutput(
    service.command('rebalance').description('distribute Service VIPs evenly over the members'),
  )
    .option('--dry-run', 'list the moves without making them')
    .action(async (options: OutputOptions & { readonly dryRun?: boolean }) => {
      const dryRun = options.dryRun === true;
      const result = await withAgent(context, options, (agent) =>
        rebalance(agent, context.clock, dryRun),
      );
      print(context, options, result, rebalanceText(result, dryRun));
      setExitCode(result.isEven ? 0 : 1);
    });
};

function checkText({ service, steps, firstFailure }: ServiceCheck): string {
  const rows = steps.map((it) => [it.step, it.address ?? '', it.status.toUpperCase(), it.message]);
  const first = firstFailure ?? steps.find(({ status }) => status === 'warn');
  const summary = first
    ? `${service} ${firstFailure ? 'fails' : 'has a warning'} at step ${first.step}: ` +
      `${first.message}\nhint: ${first.hint}`
    : `${macvlanNote}\n${service}: no problem found`;
  return `${table(['step', 'vip', 'result', 'detail'], rows)}\n${summary}\n`;
}

interface Rebalanced extends Pick<ServiceMoves, 'moves'> {
  readonly isEven: boolean;
}

async function rebalance(agent: Operations, clock: Clock, dryRun: boolean): Promise<Rebalanced> {
  const step = async (request: { readonly dryRun: boolean }): Promise<ServiceMoves['moves']> => {
    for (const giveUpAt = clock.now() + PATIENCE_MS; clock.now() < giveUpAt; ) {
      const { isBusy, moves } = await agent.rebalanceServices(request);
      if (!isBusy) return moves;
      await sleep(clock, POLL_MS);
    }
    throw new OperatingError({
      code: 'services-moving',
      message: 'Service VIPs keep moving for another reason, so the rebalancing has stopped',
      hint: 'see `holdfast status` and `holdfast events`, then try again',
    });
  };
  const moves = await step({ dryRun: true });
  let left = moves.length;
  // `left` is the number of VIPs that should still move. The loop stops if a batch does not lower
  // it, so that no VIP is moved back and forth.
  for (let before = left + 1; !dryRun && left > 0 && left < before; ) {
    before = left;
    await step({ dryRun: false });
    await sleep(clock, POLL_MS);
    left = (await step({ dryRun: true })).length;
  }
  return { moves, isEven: left === 0 };
}

function rebalanceText({ moves, isEven }: Rebalanced, dryRun: boolean): string {
  if (moves.length === 0) return 'no Service VIP needs to move\n';
  const vips = count(moves.length, 'Service VIP');
  if (dryRun) {
    const rows = moves.map(({ address, from, to }) => [address, from, to]);
    return `${table(['vip', 'from', 'to'], rows)}would move ${vips}\n`;
  }
  return isEven ? `moved ${vips}\n` : 'the VIPs are still uneven; run the command again\n';
}
