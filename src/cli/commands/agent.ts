/** `holdfast agent`: runs the daemon, whose composition root is `agent.ts`. */

import { existsSync } from 'node:fs';
import { Option } from 'commander';
import {
  type CommonOptions,
  depsOf,
  pathsOf,
  type Register,
  withDataDir,
} from '../../cli-common/context.ts';
import { choiceValue } from '../../cli-common/values.ts';
import { rejoinMark } from '../../config/paths.ts';
import type { PodSettings } from '../../pod/settings.ts';

interface AgentOptions extends CommonOptions {
  readonly logLevel?: string;
  readonly logFormat?: string;
  /**
   * The settings that `bootstrap --kubernetes --run` passes on when it starts the agent in a pod.
   */
  readonly pod?: PodSettings;
}

export const registerAgent: Register = (program, context, setExitCode) => {
  withDataDir(program.command('agent').description('run the daemon, as systemd does'))
    .option('--log-level <level>', 'debug, info, warn or error (default: as configured)')
    .option('--log-format <format>', 'text or json (default: as configured)')
    .addOption(new Option('--pod <json>').argParser((text) => JSON.parse(text)).hideHelp())
    .action(async (options: AgentOptions) => {
      const paths = pathsOf(options);
      const { readAgentConfig } = await import('../../config/agent-file.ts');
      const config = await readAgentConfig(paths.config);
      const deps = depsOf(context, options);
      const loadRejoin = () => import('../../prepare/rejoin.ts');
      if (existsSync(rejoinMark(paths)))
        await (await loadRejoin()).rejoin(config, deps, program.args);
      // If this member finds that it was removed from the cluster, this callback prepares it to
      // join again. In a pod of the Helm chart it does nothing, because such a pod has its own
      // way to rejoin, through Kubernetes.
      const prepareRejoin = async (peers: readonly string[]): Promise<boolean> =>
        options.pod === undefined && (await loadRejoin()).prepareRejoin(config, peers, deps);
      const { logLevel = config.log.level, logFormat = config.log.format } = options;
      const log = {
        level: choiceValue('--log-level', logLevel, ['debug', 'info', 'warn', 'error']),
        format: choiceValue('--log-format', logFormat, ['text', 'json']),
      } as const;
      const { runAgent } = await import('../../agent.ts');
      const { pod: settings } = options;
      const pod = settings && (await import('../../pod/companion.ts'));
      const companion =
        settings && pod && new pod.Companion({ settings, config, paths, clock: context.clock });
      companion?.start();
      const exitCode = await runAgent(
        { ...config, log },
        {
          paths,
          environment: context.environment,
          prepareRejoin,
          onQuorum: companion?.onQuorum,
          accountDir: settings?.accountDir,
        },
      );
      if (companion) {
        const { sweepAfterLastAgent } = await import('../../linux/cleanup.ts');
        await sweepAfterLastAgent(paths.dataDir, () => companion.isUninstalled());
      }
      setExitCode(exitCode === 0 ? 0 : 1);
    });
};
