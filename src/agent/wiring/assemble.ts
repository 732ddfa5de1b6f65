/** Creates the components in dependency order, without starting any. */

import { randomInt } from 'node:crypto';
import { prng } from '../../base/prng.ts';
import { Copies } from '../../clone-check/copies.ts';
import { HostReports } from '../../cluster/findings/host-reports.ts';
import { LocalClients } from '../../linux/host/local-clients.ts';
import { createAddressTable } from '../../linux/netlink/address-table.ts';
import { NftMonitor } from '../../linux/nftables/nft-monitor.ts';
import { formerRelay } from '../../linux/relay/former.ts';
import { CertificateAlarms } from '../../pki/agent/certificate-alarms.ts';
import { equip, Guards } from '../guards.ts';
import type { AgentDeps, Components } from './components.ts';
import { wireGateways } from './gateways.ts';
import { admitRelayed, wireFrontends, wireLb, wireUnreachableMembers } from './lb.ts';
import { wireLinkTester, wirePathMonitor } from './link-test.ts';
import {
  wireAddressBook,
  wireDuplicateWatch,
  wireLink,
  wireMember,
  wireOldElection,
  wireReachability,
  wireReporter,
  wireRouting,
  wireStandby,
} from './member.ts';
import { wireCredentials, wireRpc } from './rpc.ts';
import { wireLan, wireServices } from './services.ts';
import { wireHttp, wireMonitors, wireSources } from './status.ts';

export function assemble(deps: AgentDeps): Components {
  const { clock, log, watchdogMs } = deps;
  // Filled in below, because the components refer to each other in their callbacks.
  const c = { deps, hooks: null, startedAt: null } as {
    -readonly [Name in keyof Components]: Components[Name];
  };
  c.random = prng(randomInt(2 ** 47));
  c.certificateAlarms = new CertificateAlarms(log);
  c.copies = new Copies(clock, log);
  c.hostReports = new HostReports();
  c.localClients = new LocalClients(clock, log);
  c.table = createAddressTable(clock, c.localClients);
  c.nft = new NftMonitor({
    ...deps,
    onChange: () => {
      c.reporter.check();
      c.lb.nftChanged();
    },
  });
  const equipment = equip(log);
  c.guards = new Guards({ ...equipment, watchdogMs, unfenced: () => c.vips.vip.unfenced() });
  admitRelayed(c, formerRelay());
  c.announcements = { sent: 0, failed: 0 };
  const link = wireLink(c);
  c.routing = wireRouting(c);
  c.member = wireMember(c, link);
  c.node = c.member.node;
  c.vips = c.member.vips;
  c.addresses = wireAddressBook(c);
  c.standby = wireStandby(c, equipment.chosenFence);
  c.lb = wireLb(c);
  c.frontends = wireFrontends(c);
  c.unreachableMembers = wireUnreachableMembers(c);
  c.oldElection = wireOldElection(c);
  c.credentials = wireCredentials(c);
  c.lan = wireLan(c);
  c.services = wireServices(c, link);
  c.services.kubernetes.onProbeSettings(() => c.frontends.check());
  c.gateways = wireGateways(c);
  c.linkTester = wireLinkTester(c);
  c.pathMonitor = wirePathMonitor(c);
  c.sources = wireSources(c);
  c.rpc = wireRpc(c);
  c.lb.onChange(() => c.rpc.notifyWorkers());
  c.reporter = wireReporter(c);
  c.reachability = wireReachability(c, link);
  c.duplicateWatch = wireDuplicateWatch(c);
  c.monitors = wireMonitors(c);
  c.http = wireHttp(c);
  return c;
}
