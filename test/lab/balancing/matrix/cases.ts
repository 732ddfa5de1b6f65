/**
 * The clusters, frontends and events of the frontend matrix. Running every combination would take
 * hours, so they are chosen such that every pair of values occurs. test/unit/lab/matrix.test.ts
 * checks that. Pure.
 */

export type Protocol = 'tcp' | 'udp' | 'http';
export type Path = 'relay' | 'nftables' | 'ipvs' | 'proxy' | 'http';

export interface Frontend {
  readonly protocol: Protocol;
  readonly dataPath: Path | 'auto';
}

/** The events, each with its words in a test's title. */
export const eventTitles = {
  restart: "the holder's agent restarts",
  move: 'the VIP moves',
  enable: 'forwarding is turned on',
  interrupt: 'forwarding is off for a second',
  disable: 'forwarding is turned off',
  join: 'a backend joins by DNS before its host is up',
  leave: 'a backend leaves by DNS and stops',
} as const;

export type Event = keyof typeof eventTitles;

export interface Case {
  readonly event: Event;
  /** Whether the members forward IP packets before the event. */
  readonly forwards: boolean;
}

/** One cluster. All its frontends have clients during each case. */
export interface Setup {
  readonly voters: 1 | 3;
  readonly family: 4 | 6;
  /** Whether the members drop everything except what the manual says to admit. */
  readonly firewall: boolean;
  readonly frontends: readonly Frontend[];
  /** Each case can run alone. In this order, each finds the cluster as it needs it. */
  readonly cases: readonly Case[];
}

const on = (event: Event): Case => ({ event, forwards: true });
const off = (event: Event): Case => ({ event, forwards: false });

const frontends: readonly Frontend[] = [
  { protocol: 'tcp', dataPath: 'relay' },
  { protocol: 'tcp', dataPath: 'nftables' },
  { protocol: 'tcp', dataPath: 'proxy' },
  { protocol: 'tcp', dataPath: 'auto' },
  { protocol: 'udp', dataPath: 'nftables' },
  { protocol: 'udp', dataPath: 'proxy' },
  { protocol: 'udp', dataPath: 'auto' },
  { protocol: 'http', dataPath: 'http' },
  { protocol: 'http', dataPath: 'auto' },
];

export const labSetups: readonly Setup[] = [
  {
    voters: 1,
    family: 4,
    firewall: true,
    frontends,
    cases: [off('restart'), off('enable'), on('interrupt'), on('join'), on('leave'), on('disable')],
  },
  {
    voters: 1,
    family: 6,
    firewall: false,
    frontends,
    cases: [
      off('join'),
      off('leave'),
      off('restart'),
      off('enable'),
      on('interrupt'),
      on('restart'),
    ],
  },
  {
    voters: 3,
    family: 4,
    firewall: false,
    frontends,
    cases: [off('move'), off('enable'), on('join'), on('leave'), on('restart'), on('disable')],
  },
  {
    voters: 3,
    family: 6,
    firewall: true,
    frontends,
    cases: [on('move'), on('interrupt'), on('disable'), off('restart')],
  },
];

const ipvsFrontends: readonly Frontend[] = [
  { protocol: 'tcp', dataPath: 'ipvs' },
  { protocol: 'udp', dataPath: 'ipvs' },
];

/** Not every kernel has IPVS, so these run in the test VM. */
export const vmSetups: readonly Setup[] = [
  {
    voters: 1,
    family: 6,
    firewall: true,
    frontends: ipvsFrontends,
    cases: [on('join'), on('leave'), on('interrupt'), on('disable'), off('enable'), on('restart')],
  },
  { voters: 3, family: 4, firewall: false, frontends: ipvsFrontends, cases: [on('move')] },
];

export function nameOf({ protocol, dataPath }: Frontend): string {
  return `${protocol}-${dataPath}`;
}

export function setupTitle({ voters, family, firewall }: Setup): string {
  const hosts = voters === 1 ? 'one voter' : 'three voters';
  return `${hosts}, IPv${family}, ${firewall ? 'a' : 'no'} firewall`;
}

export function caseTitle(setup: Setup, { event, forwards }: Case): string {
  return `${setupTitle(setup)}, forwarding ${forwards ? 'on' : 'off'}: ${eventTitles[event]}`;
}

/**
 * Whether the members are the frontend's backends, as `relay` requires. The backends of all other
 * frontends are the addresses of one DNS name.
 */
export function usesMembers({ voters }: Setup, { protocol, dataPath }: Frontend): boolean {
  return voters > 1 && protocol === 'tcp' && (dataPath === 'relay' || dataPath === 'auto');
}

export function forwardsAfter({ event, forwards }: Case): boolean {
  return event === 'enable' || (forwards && event !== 'disable');
}
