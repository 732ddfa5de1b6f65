/** The controller's options, as `kubernetes connect|set` and `bootstrap --kubernetes` take them. */
import type { Command } from 'commander';
import { UsageError } from '../cli-common/usage.ts';
import type { ControllerOptions } from '../pod/settings.ts';

export interface ControllerFlags {
  readonly class: string;
  readonly classOnly?: boolean;
  readonly discovery: boolean;
  readonly avoidDeadNodes: boolean;
  readonly markDeadPods?: boolean;
  readonly holdDrain?: boolean;
  readonly holdDrainImage: string;
}

const defaultClass = 'holdfast';
const pauseImage = 'registry.k8s.io/pause:3.10';
const className = /^(?:[a-z0-9][a-z0-9.-]{0,252}\/)?[A-Za-z0-9](?:[\w.-]{0,61}[A-Za-z0-9])?$/;

/** What the first `kubernetes connect` uses for the flags that it is not given. */
export const defaultFlags: ControllerFlags = {
  class: defaultClass,
  discovery: true,
  avoidDeadNodes: true,
  holdDrainImage: pauseImage,
};

/** Adds the flags of `bootstrap --kubernetes`. A pod's flags are all of its options. */
export function withControllerFlags(command: Command): Command {
  return command
    .option('--class <name>', 'loadBalancerClass to serve', defaultClass)
    .option('--class-only', 'ignore Services that have no loadBalancerClass')
    .option('--no-discovery', 'do not add API servers on other hosts as backends')
    .option('--no-avoid-dead-nodes', 'let new connections go to the pods of a dead node')
    .option('--mark-dead-pods', 'mark the pods on a dead node as not ready; needs pods/status')
    .option('--hold-drain', 'make the drain of a control-plane Node wait until the VIP is safe')
    .option(
      '--hold-drain-image <image>',
      'image of the pods that --hold-drain creates',
      pauseImage,
    );
}

/**
 * Adds the flags of `kubernetes connect` and `set`. Each switch has both a `--X` and a `--no-X`
 * form, and no flag has a default, so that an absent flag changes nothing.
 */
export function withChangeFlags(command: Command): Command {
  return command
    .option('--class <name>', `loadBalancerClass to serve (initially ${defaultClass})`)
    .option('--class-only', 'ignore Services that have no loadBalancerClass')
    .option('--no-class-only', 'serve them too (initial setting)')
    .option('--discovery', 'add API servers on other hosts as backends (initial setting)')
    .option('--no-discovery', 'do not add them')
    .option(
      '--avoid-dead-nodes',
      "keep new connections away from a dead node's pods (initial setting)",
    )
    .option('--no-avoid-dead-nodes', 'let them go there')
    .option(
      '--mark-dead-pods',
      'mark the pods on a dead node as not ready (initial setting with Cilium)',
    )
    .option('--no-mark-dead-pods', 'leave that to Kubernetes')
    .option('--hold-drain', 'make the drain of a control-plane Node wait until the VIP is safe')
    .option('--no-hold-drain', 'let it proceed (initial setting)')
    .option('--hold-drain-image <image>', 'image of the pods that --hold-drain creates');
}

/** The inverse of {@link controllerOptions}. */
export function flagsOf(options: ControllerOptions): Required<ControllerFlags> {
  return {
    class: options.loadBalancerClass,
    classOnly: !options.isDefault,
    discovery: options.addsBackends,
    avoidDeadNodes: options.ignoresDeadNodes !== true,
    markDeadPods: options.marksDeadPods === true,
    holdDrain: options.drainHoldImage !== undefined,
    holdDrainImage: options.drainHoldImage ?? pauseImage,
  };
}

export function controllerOptions(flags: ControllerFlags): ControllerOptions {
  if (!className.test(flags.class))
    throw new UsageError('--class must be a name like holdfast or example.com/internal');
  if (!/^[\w./:@-]{1,512}$/.test(flags.holdDrainImage))
    throw new UsageError('--hold-drain-image must be an image reference');
  return {
    loadBalancerClass: flags.class,
    isDefault: flags.classOnly !== true,
    addsBackends: flags.discovery,
    ...(flags.avoidDeadNodes === false && { ignoresDeadNodes: true }),
    marksDeadPods: flags.markDeadPods,
    drainHoldImage: flags.holdDrain ? flags.holdDrainImage : undefined,
  };
}
