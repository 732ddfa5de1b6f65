/**
 * Decides what the relay offers to each member: new connections, the packets of established ones,
 * or nothing. Each member is first given one named state, and a table then maps that state to the
 * flags of the relay's program. Pure.
 */
import type {
  AbsentHosts,
  DesiredBackend,
  DesiredFrontend,
  ForwardPlan,
  Relayable,
  RelayMember,
  RelayPlan,
} from '../ports.ts';
import type { FrontendReport } from '../worker/protocol.ts';

export interface RelayView extends Pick<RelayPlan, 'leads' | 'ownFirst' | 'cannotForward'> {
  /** The eligible backends, as on every data path. */
  readonly plan: ForwardPlan;
  readonly report: FrontendReport | undefined;
  readonly home: ReadonlySet<string>;
  readonly absent: AbsentHosts;
  /** Whether a member passed its last relay self-test. */
  readonly reaches: (backend: DesiredBackend) => boolean;
  /** Whether this host's firewall blocks some clients. Other members then take all new ones. */
  readonly isShut: boolean;
  /**
   * Whether a member may have relayed connections. One that has just joined has none, because it
   * does not run the relay's eBPF program yet.
   */
  readonly isFamiliar: (address: string) => boolean;
  /**
   * The hosts that had stopped responding for long enough to count as gone, and whose backend has
   * refused all connections since. They have probably rebooted.
   */
  readonly lost?: ReadonlySet<string>;
}

type Link = Exclude<Relayable, { readonly problem: string }>;

interface Treatment {
  /**
   * When the member is offered a new connection: in its turn, after the members that have a turn
   * have declined, only while no member has a turn or is in reserve, or never.
   */
  readonly syn: 'in turn' | 'in reserve' | 'if alone' | 'never';
  /**
   * When the member is offered the packet of an established connection. A member that might swallow
   * the packets of other members' connections comes last. The clients of a member that is offered
   * none get a reset instead of hanging.
   */
  readonly packets: 'in turn' | 'last' | 'never';
}

const TREATMENTS = {
  /** Its backend passes this host's health check. */
  serving: { syn: 'in turn', packets: 'in turn' },
  /**
   * Another member's backend fails this host's health check. That member's agent would decline new
   * connections, but the agent may have stopped too, and its kernel then accepts them all. The
   * member stays in reserve because the fault may also be in this host's check.
   */
  failing: { syn: 'in reserve', packets: 'in turn' },
  /** This host, while its firewall blocks some clients. */
  firewalled: { syn: 'if alone', packets: 'in turn' },
  /**
   * Its backend is drained, or is this host's and fails its check, or the link self-test has not
   * shown that the network forwards new connections to it.
   */
  closed: { syn: 'never', packets: 'in turn' },
  /** It misses the leader's heartbeats, and its kernel has not answered a probe yet. */
  missing: { syn: 'if alone', packets: 'last' },
  /** It is missing and closed, or answers no health check, or has not passed the self-test. */
  unconfirmed: { syn: 'never', packets: 'last' },
  /**
   * It has no connection that could continue: it is dead, has rebooted or has just joined, or the
   * network does not pass the packets of established connections to it.
   */
  gone: { syn: 'never', packets: 'never' },
} as const satisfies Readonly<Record<string, Treatment>>;

export type MemberState = keyof typeof TREATMENTS;

/**
 * Whether a backend's host has stopped responding to health checks: `silent` at first, and `gone`
 * once its connections are given up. Null if the host responds, even if only with a refusal.
 */
export function silenceIn(
  report: FrontendReport | undefined,
  { name, address }: Pick<DesiredBackend, 'name' | 'address'>,
): 'silent' | 'gone' | null {
  const seen = report?.backends.find((each) => each.name === name && each.address === address);
  if (seen === undefined || seen.refuses === true) return null;
  if (seen.gone) return 'gone';
  return seen.silent === true ? 'silent' : null;
}

function stateOf(backend: DesiredBackend, link: Link, view: RelayView): MemberState {
  const { address, port, draining, weight } = backend;
  const isEligible = view.plan.backends.some((it) => it.address === address && it.port === port);
  const isDrained = draining || weight <= 0;
  if (view.home.has(address)) {
    if (isDrained || !isEligible) return 'closed';
    return view.isShut ? 'firewalled' : 'serving';
  }
  const silence = silenceIn(view.report, backend);
  const hasRelay = view.reaches(backend);
  const unproven = link.unproven?.find((each) => each.address === address);
  const isDead = silence === 'gone' || view.absent.dead.has(address);
  const isBooting = !hasRelay && view.lost?.has(address) === true;
  if (isDead || isBooting || !view.isFamiliar(address)) return 'gone';
  if (unproven?.carriesEstablished === false) return 'gone';
  if (silence !== null || !hasRelay) return 'unconfirmed';
  const isClosed = isDrained || unproven !== undefined;
  if (view.absent.missed.has(address)) return isClosed ? 'unconfirmed' : 'missing';
  if (isClosed) return 'closed';
  return isEligible ? 'serving' : 'failing';
}

/** Returns the relay plan of a frontend, or null if it cannot use the relay. */
export function relayPlanOf(frontend: DesiredFrontend, view: RelayView): ForwardPlan | null {
  const { backends, relay } = frontend;
  if (relay === undefined || 'problem' in relay) return null;
  const treated = backends.map((backend) => ({
    backend,
    ...TREATMENTS[stateOf(backend, relay, view)],
  }));
  const isAlone = !treated.some(({ syn }) => syn === 'in turn' || syn === 'in reserve');
  const members = treated.map(({ backend: { draining: _, ...backend }, syn, packets }) => {
    const macs = relay.hosts?.find(({ address }) => address === backend.address)?.macs;
    const member: RelayMember = {
      ...backend,
      fresh: syn === 'in turn' || (syn === 'if alone' && isAlone),
      alive: packets !== 'never',
      ...(syn === 'in reserve' && { isReserve: true }),
      ...(packets !== 'in turn' && { isLast: true }),
      ...(macs !== undefined && { macs }),
    };
    return member;
  });
  const { leads, ownFirst, cannotForward = false, plan } = view;
  const { link, macs } = relay;
  return { ...plan, relay: { leads, ownFirst, cannotForward, link, macs, members } };
}
