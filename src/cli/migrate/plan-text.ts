/** A migration's plan as a person reads it and `holdfast apply` takes it: a spec with comments. */
import type { Plan } from '../../migration/plan.ts';
import { table } from '../table.ts';

export interface PlannedStep {
  readonly where: string;
  readonly command: string;
  readonly what: string;
  /** How long clients may wait for the address. */
  readonly gap: string;
}

export function stepsOf({ spec }: Plan): readonly PlannedStep[] {
  const vips = spec.vips.map(({ address }) => address).join(',');
  const none = 'none';
  return [
    {
      where: 'the first host',
      command: `holdfast init --vip ${vips} --beside`,
      gap: none,
      what: 'a cluster beside the old tool, which keeps the address; start the agent',
    },
    {
      where: 'each other host',
      command: 'holdfast join …',
      gap: none,
      what: 'as `init` says; start the agent',
    },
    {
      where: 'the host that has the address',
      command: 'holdfast migrate run',
      what: 'Holdfast balances, then holds; the old tool stops here',
      gap: 'under 0.3 s',
    },
    {
      where: 'each other host',
      command: 'holdfast migrate run',
      gap: none,
      what: 'the old tool stops here as well',
    },
    {
      where: 'each host, if need be',
      command: 'holdfast migrate rollback',
      what: 'the old tool has the address again',
      gap: 'under 0.3 s',
    },
    {
      where: 'each host',
      command: 'holdfast migrate finish',
      gap: none,
      what: 'the old configuration is put aside, and there is no way back',
    },
  ];
}

export function remarksText({ remarks }: Plan): string {
  if (remarks.length === 0) return 'Everything has a counterpart.\n';
  const rows = remarks.map(({ file, line, what, why }) => [`${file}:${line}`, what, why]);
  return `Not carried over:\n${table(['where', 'what', 'why'], rows)}`;
}

export function stepsText(plan: Plan): string {
  const rows = stepsOf(plan).map(({ where, command, what, gap }) => [where, command, gap, what]);
  return `Steps:\n${table(['on', 'command', 'gap', 'what'], rows)}`;
}

export function commented(text: string): string {
  return text.replace(/^(?=.)/gm, '# ').replace(/^$(?=\n)/gm, '#');
}
