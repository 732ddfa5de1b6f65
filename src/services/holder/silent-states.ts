/**
 * What this host concludes from another member's silence, and remembers after that silence has
 * ended. base/silence.ts measures the silence, and its stages are the events of the two tables
 * here. An event that a state does not list leaves the state unchanged. Pure.
 */

type Transitions<State extends string, Event extends string> = Readonly<
  Record<State, Readonly<Partial<Record<Event, State>>>>
>;

/**
 * The state of a member on a link with spread VIPs (peer.ts). A rebooting host answers pings long
 * before it can serve, so only a beacon from its agent shows that the member is back.
 *
 * - `unannounced`: it has never sent a beacon. It is not suspected, as no beacon might clear it.
 * - `trusted`: it is served whenever it answers.
 * - `booting`: it gets no new connections.
 * - `cut-off`: its open connections are reset. This host heard no other member either.
 * - `failed`: it gets no new connections, and its open connections are reset.
 */
export type PeerState = 'unannounced' | 'trusted' | 'booting' | 'cut-off' | 'failed';

/**
 * - `gone`: it is gone, while other members answer.
 * - `lost`: it is lost, and its beacons and its replies ended together, as in a power cut.
 * - `timeout`: it has answered for long without a beacon, so its agent may stay down.
 */
export type PeerEvent = 'beacon' | 'gone' | 'lost' | 'timeout';

// biome-ignore format: a table
const PEER: Transitions<PeerState, PeerEvent> = {
  unannounced: { beacon: 'trusted' },
  trusted:     {                    gone: 'booting', lost: 'cut-off' },
  booting:     { beacon: 'trusted',                  lost: 'failed',  timeout: 'trusted' },
  'cut-off':   { beacon: 'trusted', gone: 'failed',                   timeout: 'trusted' },
  failed:      { beacon: 'trusted',                                   timeout: 'trusted' },
};

export function nextPeerState(state: PeerState, event: PeerEvent): PeerState {
  return PEER[state][event] ?? state;
}

/**
 * The state of a host that may still have connections to a VIP that has moved (handover.ts).
 *
 * - `released`: it gave the VIP up in a planned move. If it falls silent, it may just be paused.
 * - `failed`: it lost the VIP by failing. If it stays silent, it has probably rebooted.
 * - `abandoned`: it stays out of the ring even if it answers again. After a reboot, it would drop
 *   the packets of its lost connections, so that their clients hang.
 * - `adopted`: it is this host, which has taken the VIP over without a leader. The events are those
 *   of the VIP's owner, which has no record as a former owner yet.
 * - `owner-lost`: this host has adopted the VIP, and the owner stays out of the ring.
 */
export type FormerState = 'released' | 'failed' | 'abandoned' | 'adopted' | 'owner-lost';

/**
 * - `lost`: see base/silence.ts.
 * - `expired`: it has been silent for about as long as Kubernetes waits for a node.
 * - `hung`: it has hung for that long, and is the only voter, so no leader can end its handover.
 */
export type FormerEvent = 'lost' | 'expired' | 'hung';

// biome-ignore format: a table
const FORMER: Transitions<FormerState, FormerEvent> = {
  released:     { expired: 'abandoned' },
  failed:       { lost: 'abandoned' },
  abandoned:    {},
  adopted:      { lost: 'owner-lost', hung: 'owner-lost' },
  'owner-lost': {},
};

/** @param hasHappened asked only about the events that can change this state, as it may probe */
export function nextFormerState(
  state: FormerState,
  hasHappened: (event: FormerEvent) => boolean,
): FormerState {
  const transitions = Object.entries(FORMER[state]) as [FormerEvent, FormerState][];
  return transitions.find(([event]) => hasHappened(event))?.[1] ?? state;
}
