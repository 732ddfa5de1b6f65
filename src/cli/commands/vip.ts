/** `holdfast vip add|remove|list`: the addresses that the cluster keeps. */

import { type OutputOptions, print, type Register, withOutput } from '../context.ts';
import {
  type RoutingOptions,
  routingRequest,
  withPeers,
  withRoutingFlags,
} from '../routing-flags.ts';
import { type EditOptions, editSpec } from '../spec-change.ts';
import { addVip, removeVip } from '../spec-edit.ts';
import { vipTable } from '../status-text.ts';
import { addressValue, interfaceValue, vipValue } from '../values.ts';
import { readLists } from './status.ts';

interface AddOptions extends EditOptions, RoutingOptions {
  readonly interface?: string;
}

export const registerVip: Register = (program, context, done) => {
  const vip = program.command('vip').description('manage virtual IPs (VIPs): add, remove, list');

  const add = withOutput(vip.command('add').description('add a VIP'))
    .argument('<address>')
    .option('--interface <name>', 'VIP interface (default: chosen by subnet)')
    .option('--dry-run', 'show what would change, and change nothing');
  withRoutingFlags(add).action(
    done(async (given: string, options: AddOptions) => {
      const address = vipValue('the VIP', given);
      const link =
        options.interface === undefined ? null : interfaceValue('--interface', options.interface);
      const { announcement, peers } = routingRequest(options);
      const edit = addVip(address, link, announcement);
      await editSpec(context, options, (spec) => withPeers(edit(spec), peers));
      return 0;
    }),
  );

  withOutput(vip.command('remove').description('remove a VIP and its frontends'))
    .argument('<address>')
    .option('--yes', 'confirm: the VIP stops answering')
    .option('--dry-run', 'show what would change, and change nothing')
    .action(
      done(async (given: string, options: EditOptions) => {
        await editSpec(context, options, removeVip(addressValue('the VIP', given)));
        return 0;
      }),
    );

  withOutput(vip.command('list').description('list the VIPs as this node knows them')).action(
    done(async (options: OutputOptions) => {
      const { vips } = await readLists(context, options);
      print(context, options, { vips }, vipTable(vips));
      return 0;
    }),
  );
};
