/**
 * `holdfast cleanup`: removes the kernel state of a stopped agent. It needs no data directory and
 * touches only what Holdfast created. systemd runs it after each stop. If another program has
 * configured a VIP on this host, the fence stays, because nothing else blocks that address.
 */
import {
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withOutput,
} from '../../cli-common/context.ts';
import { sweptText } from '../swept-text.ts';

export const registerCleanup: Register = (program, context) => {
  withOutput(program.command('cleanup').description('remove kernel state left by a stopped agent'))
    .option('--host', "also restore the host's sysctls, before uninstalling")
    .action(async (options: OutputOptions & { readonly host?: boolean }) => {
      const { lockNamespace } = await import('../../linux/process/netns-lock.ts');
      const { sweepAfterAgent, sweepHost } = await import('../../linux/cleanup.ts');
      using _lock = await lockNamespace();
      const paths = pathsOf(options);
      const done = options.host === true ? sweepHost(paths) : sweepAfterAgent(paths.dataDir);
      print(context, options, done, sweptText(done) || 'nothing to clean up\n');
    });
};
