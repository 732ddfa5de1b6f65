/** `holdfast get spec`: the spec with every default filled in, ready to be edited and applied. */
import {
  type OutputOptions,
  printJson,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';

export const registerGet: Register = (program, context) => {
  const get = program.command('get').description('print the spec of the cluster');
  withOutput(get.command('spec').description('print the spec, confirmed by the quorum'), [
    'yaml',
    'json',
  ])
    .option('--local', "read this node's copy, without contacting the quorum")
    .action(async (options: OutputOptions & { readonly local?: boolean }) => {
      const document = await withAgent(context, options, (agent) =>
        agent.getSpec({ local: options.local === true }),
      );
      if (options.output === 'json') {
        printJson(context.terminal, document);
        return;
      }
      const { formatYaml } = await import('../yaml.ts');
      context.terminal.out(formatYaml(document));
    });
};
