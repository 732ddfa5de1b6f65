/**
 * `holdfast pre-stop`: the preStop hook of a pod. Kubernetes stops several pods at once, which
 * could reset connections. So each pod waits until the leader gives it the *turn* to stop, which
 * only one member has at a time (cluster/grants/stop-turns.ts).
 */

import { type Millis, sleep } from '../../base/clock.ts';
import { errorCode } from '../../base/errors.ts';
import {
  type CommonOptions,
  type Context,
  type Register,
  withAgent,
  withDataDir,
} from '../../cli-common/context.ts';
import { durationValue } from '../../cli-common/values.ts';
import { defaultAccountDir } from '../../pod/settings.ts';
import { podServer } from '../pod-flags.ts';

const POLL_MS: Millis = 250;
const UNINSTALL_POLL_MS: Millis = 2_000;

export const registerPreStop: Register = (program, context) => {
  withDataDir(program.command('pre-stop').description('in a pod: wait while other members restart'))
    .option('--timeout <duration>', 'stop waiting after this time', '20s')
    .action(async (options: CommonOptions & { readonly timeout: string }) => {
      const { clock } = context;
      const deadline = clock.now() + durationValue('--timeout', options.timeout);
      const hasTime = (): boolean => clock.now() < deadline;
      const waiting = withAgent(context, options, async (agent) => {
        let name: string | undefined;
        const mayStop = async (): Promise<boolean> => {
          name ??= (await agent.status({ linearizable: false, brief: true })).self.name;
          return (await agent.requestStopTurn({ name })).ok;
        };
        for (
          let checkAt = clock.now() + UNINSTALL_POLL_MS;
          hasTime();
          await sleep(clock, POLL_MS)
        ) {
          if (await mayStop().catch((error) => errorCode(error) === 'agent-down')) return;
          if (clock.now() < checkAt) continue;
          if (await isUninstalled(context).catch(() => false)) return;
          checkAt = clock.now() + UNINSTALL_POLL_MS;
        }
      });
      // Errors are ignored. If the agent is not running, for example, it has no VIP to hand over,
      // and the pod may stop at once.
      await waiting.catch(() => undefined);
    });
};

/**
 * Whether Holdfast is being uninstalled, which the deletion of the pod's ServiceAccount shows. The
 * other members will then not return, so waiting for them is pointless.
 */
async function isUninstalled({ environment }: Context): Promise<boolean> {
  const { isAccountDeleted, podApi } = await import('../../pod/api.ts');
  const access = { accountDir: defaultAccountDir, server: podServer(environment) };
  return isAccountDeleted(podApi(access, { timeoutMs: UNINSTALL_POLL_MS }));
}
