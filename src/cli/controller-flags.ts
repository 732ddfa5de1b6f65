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
 * Adds the flags of `kubernetes set`. Each switch has both a `--X` and a `--no-X` form, and no flag
 * has a default, so that an absent flag changes nothing.
 */
export function withChangeFlags(command: Command): Command {
  return command
    .option('--class <name>', 'loadBalancerClass to serve')
    .option('--class-only', 'ignore Services that have no loadBalancerClass')
    .option('--no-class-only', 'serve them too')
    .option('--discovery', 'add API servers on other hosts as backends')
    .option('--no-discovery', 'do not add them')
    .option('--avoid-dead-nodes', 'keep new connections away from the pods of a dead node')
    .option('--no-avoid-dead-nodes', 'let them go there')
    .option('--mark-dead-pods', 'mark the pods on a dead node as not ready; needs pods/status')
    .option('--no-mark-dead-pods', 'leave that to Kubernetes')
    .option('--hold-drain', 'make the drain of a control-plane Node wait until the VIP is safe')
    .option('--no-hold-drain', 'let it proceed')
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

/**
 * Lists the flags of an earlier `kubernetes connect` that a new one would drop: those that are set
 * in `active`, and have their defaults in `next`.
 */
export function droppedFlags(active: ControllerOptions, next: ControllerOptions): string[] {
  const words = (options: ControllerOptions): readonly (string | false)[] => {
    const flags = flagsOf(options);
    return [
      flags.class !== defaultClass && `--class ${flags.class}`,
      flags.classOnly && '--class-only',
      !flags.discovery && '--no-discovery',
      !flags.avoidDeadNodes && '--no-avoid-dead-nodes',
      flags.markDeadPods && '--mark-dead-pods',
      flags.holdDrain && '--hold-drain',
      flags.holdDrainImage !== pauseImage && `--hold-drain-image ${flags.holdDrainImage}`,
    ];
  };
  const kept = words(next);
  return words(active).flatMap((word, at) => (word && !kept[at] ? word : []));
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
