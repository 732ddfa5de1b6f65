/**
 * `holdfast recover --force-new-cluster`: one survivor continues alone after the quorum is lost for
 * good. This is unsafe if another member still runs. The operator must therefore list all other
 * members in `--fenced`, which declares that they are permanently shut down. The flag has nothing
 * to do with the kernel's fence.
 */
import { OperatingError } from '../../base/errors.ts';
import {
  dataDirSuffix,
  depsOf,
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withOutput,
} from '../../cli-common/context.ts';
import { span } from '../../cli-common/table.ts';
import { joined, namesValue } from '../../cli-common/values.ts';

interface RecoverOptions extends OutputOptions {
  readonly fenced: string;
  readonly yes?: boolean;
}

export const registerRecover: Register = (program, context) => {
  withOutput(
    program
      .command('recover')
      .description('recover from permanent quorum loss with one surviving member'),
  )
    .requiredOption('--force-new-cluster', 'make this stopped node the only member')
    .requiredOption(
      '--fenced <names>',
      'all other members, which must be permanently shut down',
      joined,
    )
    .option('--yes', 'confirm that the fenced members will never run again')
    .action(async (options: RecoverOptions) => {
      const paths = pathsOf(options);
      const fenced = namesValue('--fenced', options.fenced);
      if (options.yes !== true) throw unconfirmed(fenced);
      const { recoverNode } = await import('../../prepare/recover.ts');
      const result = await recoverNode(fenced, depsOf(context, options));
      const start =
        paths.given === null ? 'systemctl start holdfast' : `holdfast agent${dataDirSuffix(paths)}`;
      const text =
        `${result.nodeName} is now the only member of ${result.clusterName}. Next, on this ` +
        'host:\n' +
        `  ${start}\n` +
        `It waits ${span(result.waitMs)} before it takes the VIP, until any earlier lease ` +
        'has expired.\n\n' +
        `${result.fenced.join(', ')} must not restart with their old data. On each, before ` +
        'the agent starts:\n' +
        '  holdfast reset --yes\n' +
        'Then run the join command that this prints on this host:\n' +
        '  holdfast token create --print-join-command\n';
      print(context, options, result, text);
    });
};

function unconfirmed(fenced: readonly string[]): OperatingError {
  const names = fenced.join(', ');
  return new OperatingError({
    code: 'unconfirmed',
    message:
      `this would make this host the only member; nothing was changed. If one of ${names} ` +
      'still runs, two hosts may hold the VIP; changes not replicated to this host are lost',
    hint: 'shut them down permanently, then repeat it with --yes',
  });
}
