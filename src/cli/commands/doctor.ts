/**
 * `holdfast doctor`: checks whether this host can run Holdfast, and reports problems. It works with
 * or without an agent and before `init`, needs no quorum, and repairs nothing.
 */

import { type OutputOptions, print, type Register, withOutput } from '../../cli-common/context.ts';

export const registerDoctor: Register = (program, context, setExitCode) => {
  withOutput(program.command('doctor').description('check this host and suggest fixes')).action(
    async (options: OutputOptions) => {
      const { gather } = await import('../doctor/gather.ts');
      const { documentOf, doctorText } = await import('../doctor/check.ts');
      const { hostChecks } = await import('../doctor/host-checks.ts');
      const { nodeChecks } = await import('../doctor/node-checks.ts');
      const facts = await gather(context, options);
      const document = documentOf([...nodeChecks(facts), ...hostChecks(facts)]);
      print(context, options, document, doctorText(document));
      setExitCode(document.verdict === 'fail' ? 1 : 0);
    },
  );
};
