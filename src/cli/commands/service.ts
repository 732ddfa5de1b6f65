/** `holdfast service list`: every Service VIP with its holder. */
import type { ServiceVipStatus } from '../../cluster/status/document.ts';
import { type OutputOptions, print, type Register, withAgent, withOutput } from '../context.ts';
import { serviceTable } from '../services-text.ts';

export const registerService: Register = (program, context, done) => {
  const service = program.command('service').description('list Services of type LoadBalancer');

  withOutput(service.command('list').description('list all Service VIPs and their holders')).action(
    done(async (options: OutputOptions) => {
      const { services, verdict, warnings } = await withAgent(context, options, (agent) =>
        agent.status({ linearizable: false, allServices: true }),
      );
      const mayBeStale = verdict === 'unknown' || verdict === 'down';
      if (mayBeStale) context.terminal.err(`warning: ${warnings[0]}\n`);
      const order = new Intl.Collator('en', { numeric: true });
      const keyOf = (vip: ServiceVipStatus): string => `${vip.services[0]} ${vip.address}`;
      const vips = (services?.vips ?? []).toSorted((a, b) => order.compare(keyOf(a), keyOf(b)));
      print(context, options, { vips }, serviceTable(vips, Number.POSITIVE_INFINITY));
      return 0;
    }),
  );
};
