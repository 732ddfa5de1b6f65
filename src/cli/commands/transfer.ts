/** `holdfast transfer [NAME]`: moves the leadership and the VIP with it, before maintenance. */
import {
  type OutputOptions,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';

export const registerTransfer: Register = (program, context) => {
  withOutput(
    program.command('transfer').description('move the control-plane VIP to another member'),
  )
    .argument('[name]', 'the member (default: the best one)')
    .action(async (name: string | undefined, options: OutputOptions) => {
      const result = await withAgent(context, options, (agent) => agent.transfer(name ?? null));
      print(context, options, result, `${result.leader} is now the leader\n`);
    });
};
