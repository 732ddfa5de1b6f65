/** Builds a spec that does what the old tools do, with findings for what it cannot do. Pure. */

import { abridged } from '../base/words.ts';
import { MAX_FRONTENDS, MAX_VIPS, memberFrontend } from '../cluster/spec/defaults.ts';
import type { FrontendSpec, Spec } from '../cluster/spec/spec.ts';
import { listensOn, type OldBalancer, type OldFrontend } from './balancer.ts';
import { frontendSpecOf } from './frontend-spec.ts';
import type { Keepalived } from './keepalived.ts';
import { unreplacedChecks } from './keepalived-tracking.ts';
import type { KubeVip } from './kube-vip.ts';
import type { KubernetesTool } from './kubernetes/services.ts';
import { append, blocker, note, type Remark, refused } from './source.ts';

export interface OldTools {
  readonly keepalived: Keepalived | null;
  readonly haproxy: OldBalancer | null;
  readonly nginx?: OldBalancer | null;
  readonly kubeVip: KubeVip | null;
  readonly metalLb?: KubernetesTool | null;
  readonly cilium?: KubernetesTool;
}

/** The load balancers that are separate services: their display names by program. */
export const balancerNames = { haproxy: 'HAProxy', nginx: 'nginx' } as const;
export type BalancerProgram = keyof typeof balancerNames;

type VipPort = Pick<FrontendSpec, 'vip' | 'port'>;

export interface Plan {
  readonly spec: Spec;
  readonly remarks: readonly Remark[];
  /** For HAProxy and nginx: what is not migrated, so that the program must keep serving it. */
  readonly left?: Readonly<Record<BalancerProgram, readonly string[]>>;
  /** The ports of the VIPs that are not migrated, and that HAProxy or nginx goes on serving. */
  readonly otherPorts?: readonly VipPort[];
  /**
   * True if the frontends are a guess, because no load balancer's file was read. `migrate run` then
   * adds only those whose port responds.
   */
  readonly isAssumed?: boolean;
}

interface Draft {
  readonly vips: readonly string[];
  readonly remarks: Remark[];
  readonly otherPorts: VipPort[];
  readonly names: Set<string>;
}

const API_SERVER_PORT = 6443;

export function planOf({
  keepalived,
  haproxy,
  nginx = null,
  kubeVip,
  metalLb,
  cilium,
}: OldTools): Plan {
  const remarks = [keepalived, haproxy, nginx, kubeVip, metalLb, cilium].flatMap(
    (tool) => tool?.remarks ?? [],
  );
  const vips = [
    ...(keepalived === null ? [] : addressesOf(keepalived)),
    ...(kubeVip?.vips ?? []).map(({ address }) => address),
  ];
  const draft: Draft = { vips, remarks, otherPorts: [], names: new Set() };
  const left = {
    haproxy: leftWith('haproxy', haproxy, draft),
    nginx: leftWith('nginx', nginx, draft),
  };
  const virtualServers = keepalived?.virtualServers ?? [];
  const builtIn = [
    ...virtualServers.filter((each) => each !== null),
    ...(kubeVip?.frontends ?? []),
  ];
  for (const old of builtIn.filter((each) => !vips.some((vip) => listensOn(each, vip)))) {
    remarks.push(blocker(old, old.label ?? old.name, 'ends with the old tool: it is not on a VIP'));
  }
  const separate = [haproxy, nginx].flatMap((tool) => tool?.frontends ?? []);
  const listeners = [...builtIn, ...separate];
  const frontends = frontendsOf(listeners, draft);
  const hasBalancer = haproxy !== null || nginx !== null || virtualServers.length > 0;
  const isAssumed = keepalived !== null && !hasBalancer;
  if (frontends.length === 0 && !hasBalancer) {
    const backendPort = kubeVip?.port ?? API_SERVER_PORT;
    for (const port of kubeVip?.apiPorts ?? [API_SERVER_PORT]) {
      for (const vip of vips) {
        const name = nameFor('kube-apiserver', draft.names);
        frontends.push(memberFrontend({ name, vip, port }, backendPort));
      }
    }
  }
  const statusPorts = haproxy?.statusPorts ?? [];
  const findings =
    keepalived === null
      ? remarks
      : withTracking(remarks, keepalived, { frontends, listeners, statusPorts, isAssumed });
  const { services, routing } = kubeVip ?? metalLb ?? cilium ?? {};
  const spec: Spec = {
    timing: 'auto',
    vips:
      kubeVip?.vips ?? vips.map((address) => ({ address, interface: null, onConflict: 'defend' })),
    frontends,
    ...(services?.pools.length ? { pools: services.pools } : {}),
    ...routing,
  };
  return { spec, remarks: ordered(findings), left, otherPorts: draft.otherPorts, isAssumed };
}

function addressesOf({ instances, remarks, file = 'keepalived.conf' }: Keepalived): string[] {
  const vips = new Set<string>();
  for (const instance of instances) {
    for (const { address } of [...instance.addresses, ...instance.excluded]) vips.add(address);
    if (vips.size > MAX_VIPS) throw refused(instance, `it exceeds the limit of ${MAX_VIPS} VIPs`);
  }
  if (vips.size > 0) return [...vips];
  const include = remarks.find(({ what }) => what === 'include');
  throw refused(
    include ?? instances[0] ?? { file, line: 1 },
    `no vrrp_instance names an address${include ? ', and this include matches no file' : ''}`,
    'nothing was changed; pass the file that keepalived uses with --keepalived',
  );
}

/**
 * Returns the labels of the frontends that are not migrated, for which HAProxy or nginx must keep
 * running. Adds the findings about them to the draft.
 */
function leftWith(
  program: BalancerProgram,
  balancer: OldBalancer | null,
  { vips, remarks, otherPorts }: Draft,
): readonly string[] {
  const tool = balancerNames[program];
  const left = new Set(balancer?.left);
  for (const old of balancer?.frontends ?? []) {
    if (!vips.some((vip) => listensOn(old, vip))) {
      left.add(old.label ?? old.name);
      remarks.push(note(old, old.name, `this address is not a VIP: ${tool} stays for it`));
    } else if (old.address === null) {
      const why = `Holdfast serves port ${old.port} on the VIP only, not on the host's addresses`;
      remarks.push(note(old, old.name, why));
    }
  }
  for (const old of balancer?.unmigrated ?? []) {
    const ports = old.listeners
      .filter((each) => each !== null)
      .flatMap((at) =>
        vips.filter((vip) => listensOn(at, vip)).map((vip) => ({ vip, port: at.port })),
      );
    append(otherPorts, ports);
    if (ports.length === 0 && !old.listeners.includes(null)) continue;
    const why = `stays with ${tool}, which must run on every member: its failure moves no VIP`;
    remarks.push(blocker(old, old.label, why));
  }
  return [...left];
}

/**
 * Builds one frontend for each VIP and port. If two old frontends listen there, one that binds the
 * VIP's address wins over one that binds a wildcard, as with sockets.
 */
function frontendsOf(all: readonly OldFrontend[], draft: Draft): FrontendSpec[] {
  const { vips, remarks, otherPorts, names } = draft;
  const kept = new Set(otherPorts.map(({ vip, port }) => `${vip} tcp ${port}`));
  const chosen = new Map<string, { readonly old: OldFrontend; readonly vip: string }>();
  for (const old of all) {
    for (const vip of vips.filter((each) => listensOn(old, each))) {
      const key = `${vip} ${old.protocol ?? 'tcp'} ${old.port}`;
      const other = chosen.get(key)?.old;
      const wins = other === undefined || (other.address === null && old.address !== null);
      if (wins) chosen.set(key, { old, vip });
      if (kept.has(key) || (other !== undefined && other.label !== old.label)) {
        const winner = wins ? old : other;
        const why = `gets all traffic for port ${old.port} of ${vip}, which is bound twice`;
        remarks.push(blocker(winner, winner.label ?? winner.name, why));
      }
    }
    if (chosen.size > MAX_FRONTENDS) {
      throw refused(old, `it exceeds the limit of ${MAX_FRONTENDS} frontends`);
    }
  }
  return [...chosen.values()].map(({ old, vip }) =>
    frontendSpecOf(old, { name: nameFor(old.name, names), vip }, remarks),
  );
}

interface Balancing {
  readonly frontends: readonly FrontendSpec[];
  readonly listeners: readonly OldFrontend[];
  readonly statusPorts: readonly number[];
  readonly isAssumed: boolean;
}

/**
 * Adds a finding for a VRRP instance in two cases: it tracks a script that no health check
 * replaces, or its frontends are only a guess. Either means that the VIP may serve something that
 * the old tools' files do not describe, and that the plan therefore does not cover.
 */
function withTracking(
  remarks: readonly Remark[],
  { instances, checks = [] }: Keepalived,
  { frontends, listeners, statusPorts, isAssumed }: Balancing,
): readonly Remark[] {
  const assumed =
    `no load balancer's file was read (--haproxy, --nginx), ` +
    `so port ${API_SERVER_PORT} is a guess; ` +
    'other ports get no health check';
  const tracking = instances.map((instance) => {
    const vips = new Set<string | null>(instance.addresses.map(({ address }) => address));
    return {
      instance,
      checks: checks.filter(({ name }) => instance.scripts.includes(name)),
      frontends: frontends.filter(({ vip }) => vips.has(vip)),
      isBound: listeners.some(({ address }) => vips.has(address)),
    };
  });
  const unreplaced = new Set<string>();
  const blockers = tracking.flatMap((each) => {
    const { instance } = each;
    const what = `vrrp_instance ${instance.name}`;
    if (isAssumed) return [blocker(instance, what, assumed)];
    const bare = instance.addresses.find((it) => !frontends.some(({ vip }) => vip === it.address));
    const names = bare
      ? instance.scripts
      : unreplacedChecks(each, tracking, statusPorts).map(({ name }) => name);
    if (names.length === 0) return [];
    for (const name of names)
      unreplaced.add(`vrrp_script ${name}`).add(`vrrp_track_process ${name}`);
    const cause = bare
      ? `${bare.address} has no frontend`
      : `${instance.addresses[0]?.address} has no frontend for what ${abridged(names)} checks`;
    return [blocker(instance, what, `${cause}, so no health check replaces its tracking`)];
  });
  // Each tracked script was given a note earlier, which says that health checks replace it. Drop
  // that note for the scripts that turned out not to be replaced.
  return [...remarks.filter(({ what }) => !unreplaced.has(what)), ...blockers];
}

/**
 * Sorts the findings by file and line, and drops duplicates. Those arise when several sections
 * inherit the same directive, and each reports it.
 */
function ordered(remarks: readonly Remark[]): readonly Remark[] {
  const distinct = new Map(remarks.map((each) => [JSON.stringify(each), each]));
  const byFile = Map.groupBy(distinct.values(), ({ file }) => file);
  return [...byFile.values()].flatMap((list) => list.toSorted((a, b) => a.line - b.line));
}

/** Turns the name of an old frontend into one that is valid in the spec and not in `names`. */
function nameFor(old: string, names: Set<string>): string {
  const base = old.replace(/[^a-zA-Z0-9._-]/g, '-').replace(/^[^a-zA-Z0-9]+/, '') || 'frontend';
  const short = base.slice(0, 56);
  let name = short;
  for (let count = 2; names.has(name); count++) name = `${short}-${count}`;
  names.add(name);
  return name;
}

/**
 * If a frontend's static backends are exactly the members, replaces them with `backends.members`,
 * so that members that join later become backends too.
 *
 * @param members addresses of the members that may hold a VIP
 */
export function withMembers(spec: Spec, members: ReadonlySet<string>): Spec {
  const frontends = spec.frontends.map((frontend): FrontendSpec => {
    const { static: servers } = frontend.backends;
    const [first] = servers;
    const isOurs =
      first !== undefined &&
      servers.length === members.size &&
      servers.every(
        ({ address, port, weight, draining, backup }) =>
          members.has(address) &&
          port === first.port &&
          weight === first.weight &&
          !draining &&
          !backup,
      );
    if (!isOurs) return frontend;
    const backends = { members: { port: first.port }, drainedMembers: [], static: [] };
    return { ...frontend, backends };
  });
  return { ...spec, frontends };
}
