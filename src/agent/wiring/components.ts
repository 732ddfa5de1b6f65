/**
 * The components of a running agent. Each function in this directory creates some of them, and
 * receives the object with all of them while `assemble.ts` is still filling it in. A function may
 * therefore use a component that is created after its own only inside a callback.
 */

import type { Clock } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import type { TimerDelays } from '../../base/timer-delays.ts';
import type { Copies } from '../../clone-check/copies.ts';
import type { DuplicateWatch } from '../../clone-check/duplicate-watch.ts';
import type { HostReports } from '../../cluster/findings/host-reports.ts';
import type { SelfReporter } from '../../cluster/membership/self-report.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import type { Paths } from '../../config/paths.ts';
import type { AddressBook } from '../../dns/address-book.ts';
import type { Monitors } from '../../events/agent/monitors.ts';
import type { Recorder } from '../../events/agent/recorder.ts';
import type { Hooks } from '../../hooks/hooks.ts';
import type { HttpServer } from '../../http/server.ts';
import type { Lan } from '../../lan/agent/lan.ts';
import type { BalancedFrontends } from '../../lb/agent/balanced-frontends.ts';
import type { UnreachableMembers } from '../../lb/agent/unreachable-members.ts';
import type { LbController } from '../../lb/controller.ts';
import type { StandbyThread } from '../../lease-thread/standby-thread.ts';
import type { PathMonitor } from '../../link-test/monitor.ts';
import type { Tester } from '../../link-test/tester.ts';
import type { Relayed } from '../../linux/fence/host-fence.ts';
import type { LocalClients } from '../../linux/host/local-clients.ts';
import type { createAddressTable } from '../../linux/netlink/address-table.ts';
import type { NftMonitor } from '../../linux/nftables/nft-monitor.ts';
import type { SystemdNotifier } from '../../linux/process/systemd.ts';
import type { OldElection } from '../../migration/agent/old-election.ts';
import type { CertificateAlarms } from '../../pki/agent/certificate-alarms.ts';
import type { Credentials } from '../../pki/agent/credentials.ts';
import type { readPki } from '../../pki/files.ts';
import type { Routing } from '../../routing/agent/routing.ts';
import type { Rpc } from '../../rpc/server.ts';
import type { Gateways } from '../../services/gateway/gateways.ts';
import type { openLogStorage } from '../../storage/log-storage.ts';
import type { LocalVips } from '../../vip/agent/local-vips.ts';
import type { Reachability } from '../../vip/agent/reachability.ts';
import type { AnnouncementCounts } from '../../vip/ports.ts';
import type { ClusterMember } from '../cluster-member.ts';
import type { FactSources } from '../facts.ts';
import type { Guards } from '../guards.ts';
import type { ServiceControl } from '../service-control.ts';

export interface AgentDeps {
  readonly config: AgentConfig;
  readonly paths: Paths;
  readonly log: Logger;
  readonly clock: Clock;
  /** How late the clock's timers fire. */
  readonly delays: TimerDelays;
  readonly notifier: SystemdNotifier;
  /** The systemd watchdog interval, or null if the watchdog is off. */
  readonly watchdogMs: number | null;
  /** Set only in a pod of the Helm chart: the directory with the pod's ServiceAccount token. */
  readonly accountDir?: string | undefined;
  /** Whether the agent runs in a pod of any kind, such as a static pod or one of the Helm chart. */
  readonly isPod?: boolean;
  readonly pki: ReturnType<typeof readPki>;
  readonly storage: Awaited<ReturnType<typeof openLogStorage>>;
  readonly recorder: Recorder;
  /**
   * Called if this member was removed while it was offline. Resolves with true if the agent should
   * restart in order to join again.
   */
  readonly prepareRejoin?: ((peers: readonly string[]) => Promise<boolean>) | undefined;
  /** Stops the agent with exit status 1. */
  readonly onFatal: (error: unknown) => void;
}

export interface Components {
  readonly deps: AgentDeps;
  readonly node: ClusterNode;
  readonly vips: LocalVips;
  readonly random: Prng;
  readonly table: ReturnType<typeof createAddressTable>;
  readonly localClients: LocalClients;
  readonly routing: Routing;
  readonly member: ClusterMember;
  readonly standby: StandbyThread;
  readonly addresses: AddressBook;
  readonly reachability: Reachability;
  readonly lb: LbController;
  readonly rpc: Rpc;
  readonly credentials: Credentials;
  readonly services: ServiceControl;
  readonly gateways: Gateways;
  readonly linkTester: Tester;
  readonly pathMonitor: PathMonitor;
  readonly lan: Lan;
  readonly reporter: SelfReporter;
  readonly http: HttpServer;
  readonly sources: FactSources;
  readonly certificateAlarms: CertificateAlarms;
  readonly copies: Copies;
  readonly guards: Guards;
  readonly nft: NftMonitor;
  readonly announcements: AnnouncementCounts;
  readonly hostReports: HostReports;
  readonly duplicateWatch: DuplicateWatch;
  readonly unreachableMembers: UnreachableMembers;
  readonly frontends: BalancedFrontends;
  readonly oldElection: OldElection;
  readonly monitors: Monitors;
  /**
   * The packets that the fence lets in although this host does not hold their VIP, because the
   * holder forwards them here on the `relay` data path.
   */
  relayed: Relayed;
  /** Null on a host without hooks. */
  hooks: Hooks | null;
  /** When the startup ended, on the monotonic clock. Null until then. */
  startedAt: number | null;
}
