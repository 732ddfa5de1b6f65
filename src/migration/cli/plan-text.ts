/** Formats a migration plan as a commented spec, which `holdfast apply` accepts. */
import { count } from '../../base/words.ts';
import { table } from '../../cli-common/table.ts';
import { type BalancerProgram, balancerNames, type Plan } from '../plan.ts';
import type { ServicesTaken } from './kubernetes/takeover.ts';
import { acceptFlag } from './review.ts';

export interface PlannedStep {
  readonly where: string;
  readonly command: string;
  readonly what: string;
  /** The expected downtime. */
  readonly gap: string;
}

const serviceSteps: readonly PlannedStep[] = [
  {
    where: 'the first host',
    command: 'holdfast init --vip ADDRESS --beside',
    gap: 'none',
    what: 'unless you have a cluster; any unused address of the subnet; join the other hosts',
  },
  {
    where: 'a voter; each host with a static pod',
    command: 'holdfast migrate run',
    gap: 'seconds',
    what: 'the old tool stops, and Holdfast serves the Services',
  },
  {
    where: 'the same, if needed',
    command: 'holdfast migrate rollback',
    gap: 'seconds',
    what: 'the old tool serves the Services again',
  },
  {
    where: 'the same',
    command: 'holdfast migrate finish',
    gap: 'none',
    what: 'deletes the old DaemonSet; rollback is no longer possible',
  },
];

export function servicesText(services: ServicesTaken | undefined): string {
  if (services === undefined) return '';
  const nodes = services.waitingFor.join(', ');
  if (nodes !== '') return `kube-vip keeps the Services until it has stopped on ${nodes}\n`;
  return `Holdfast serves ${count(services.count, 'Service')} with unchanged addresses\n`;
}

export function stepsOf({ spec }: Plan): readonly PlannedStep[] {
  const vips = spec.vips.map(({ address }) => address).join(',');
  const none = 'none';
  if (vips === '') return serviceSteps;
  const announce = spec.vips[0]?.announce;
  const gap = announce === undefined ? 'under 0.3 s' : 'until routes converge';
  return [
    {
      where: 'the first host',
      command: `holdfast init --vip ${vips} --beside${announce ? ' --announce route' : ''}`,
      gap: none,
      what: 'creates a cluster while the old tool keeps the VIP; start the agent',
    },
    {
      where: 'each other host',
      command: 'holdfast join …',
      gap: none,
      what: 'as printed by `init`; start the agent; for a pair, also join a witness',
    },
    {
      where: 'the current VIP holder',
      command: 'holdfast migrate run',
      what: 'Holdfast takes over load balancing, then the VIP; the old tool stops',
      gap,
    },
    {
      where: 'each other host',
      command: 'holdfast migrate run',
      gap: none,
      what: 'the old tool stops here as well',
    },
    {
      where: 'each host, if needed',
      command: 'holdfast migrate rollback',
      what: 'the old tool holds the VIP again',
      gap,
    },
    {
      where: 'each host',
      command: 'holdfast migrate finish',
      gap: none,
      what: 'archives the old configuration; rollback is no longer possible',
    },
  ];
}

export function remarksText({ remarks, left }: Omit<Plan, 'spec'>): string {
  if (remarks.length === 0) return 'All settings can be migrated.\n';
  const rows = remarks.map(({ file, line, what, why, blocking }) =>
    [blocking ? 'BLOCKING' : 'note', `${file}:${line}`, what.slice(0, 80), why].map(printable),
  );
  return `Findings:\n${table(['level', 'where', 'what', 'reason'], rows)}${leftText(left)}`;
}

export function acceptText({ remarks }: Plan): string {
  const flag = acceptFlag(remarks);
  if (flag === null) return '';
  return `To migrate despite the blocking findings, add ${printable(flag)} to \`migrate run\`.\n`;
}

export function leftText(left: Plan['left']): string {
  const line = (program: BalancerProgram): string => {
    const labels = printable(left?.[program].join(', ') ?? '');
    return labels === '' ? '' : `${balancerNames[program]} stays, for ${labels}\n`;
  };
  return line('haproxy') + line('nginx');
}

/**
 * Replaces control characters and line breaks in text from the old tool's files. They could
 * otherwise control the terminal, or end the YAML comment in which the text is printed.
 */
function printable(text: string): string {
  return text.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, '?');
}

const pairNote =
  'Holdfast needs a majority of its voters, so `run` refuses for a pair of hosts until a third\n' +
  'machine has joined with `holdfast join --role witness`.\n';

export function stepsText(plan: Plan): string {
  const rows = stepsOf(plan).map(({ where, command, what, gap }) => [where, command, gap, what]);
  const note = plan.spec.vips.length > 0 ? pairNote : '';
  return `Steps:\n${table(['on', 'command', 'gap', 'what'], rows)}${note}`;
}

export function commented(text: string): string {
  return text.replace(/^(?=.)/gm, '# ').replace(/^$(?=\n)/gm, '#');
}
