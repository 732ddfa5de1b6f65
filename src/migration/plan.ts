/** From what the old tools do to the spec that does the same, and what is left over. Pure. */
import { ipFamily } from '../base/ip.ts';
import { defaultHealthCheck, maxFrontends, maxVips } from '../cluster/spec/defaults.ts';
import type { FrontendSpec, HealthCheckSpec, Spec } from '../cluster/spec/spec.ts';
import type { Haproxy, OldCheck, OldFrontend } from './haproxy.ts';
import type { Keepalived } from './keepalived.ts';
import type { KubeVip } from './kube-vip.ts';
import type { Remark } from './source.ts';

export interface OldTools {
  readonly keepalived: Keepalived | null;
  readonly haproxy: Haproxy | null;
  readonly kubeVip: KubeVip | null;
}

export interface Plan {
  readonly spec: Spec;
  readonly remarks: readonly Remark[];
}

const apiServerPort = 6443;

export function planOf({ keepalived, haproxy, kubeVip }: OldTools): Plan {
  const remarks = [keepalived, haproxy, kubeVip].flatMap((tool) => tool?.remarks ?? []);
  const instances = keepalived?.instances ?? [];
  const named = instances.flatMap(({ addresses, excluded }) => [...addresses, ...excluded]);
  const all = [
    ...named.map(({ address }) => address),
    ...(kubeVip === null ? [] : [kubeVip.address]),
  ];
  const vips = [...new Set(all)];
  for (const { file, line, name, isSealed } of instances) {
    if (!isSealed) continue;
    const why = 'its VRRP uses AH authentication, so begin on the host that holds the VIP';
    remarks.push({ file, line, what: `vrrp_instance ${name}`, why });
  }
  const doors = [...(haproxy?.frontends ?? []), ...(kubeVip?.frontends ?? [])];
  const names = new Set<string>();
  const frontends = doors.flatMap((door) => {
    const at = vips.filter((vip) => isFor(door, vip));
    if (at.length === 0) {
      const { file, line, name: what } = door;
      remarks.push({ file, line, what, why: 'it does not listen on the VIP' });
    }
    return at.map((vip) => frontendOf(door, vip, names));
  });
  if (frontends.length === 0) {
    // Nobody balances: whoever has the address leads to the API server beside it.
    const port = kubeVip?.port ?? apiServerPort;
    frontends.push(...vips.map((vip) => apiServerAt(vip, port, names)));
  }
  const spec: Spec = {
    timing: 'auto',
    vips: vips.slice(0, maxVips).map((address) => {
      return { address, interface: null, onConflict: 'defend' };
    }),
    frontends: frontends.slice(0, maxFrontends),
  };
  return { spec, remarks };
}

/** Whoever listens at every address listens at the VIP as well. */
function isFor({ address, families }: OldFrontend, vip: string): boolean {
  return address === vip || (address === null && families.some((each) => each === ipFamily(vip)));
}

function frontendOf(door: OldFrontend, vip: string, names: Set<string>): FrontendSpec {
  // A server that is the frontend itself would be a loop; HAProxy would have had one.
  const servers = door.servers.filter(({ address, port }) => address !== vip || port !== door.port);
  return {
    name: nameFor(door.name, names),
    vip,
    port: door.port,
    protocol: 'tcp',
    dataPath: 'auto',
    scheduler: door.scheduler,
    prefer: 'any',
    http: null,
    backends: {
      members: null,
      drainedMembers: [],
      static: servers.map(({ address, port, weight, disabled: draining }) => {
        return { address, port, weight, draining, mode: 'masquerade' };
      }),
    },
    healthCheck: checkOf(door.check),
  };
}

function apiServerAt(vip: string, port: number, names: Set<string>): FrontendSpec {
  return {
    name: nameFor('kube-apiserver', names),
    vip,
    port,
    protocol: 'tcp',
    dataPath: 'auto',
    scheduler: 'round-robin',
    prefer: 'any',
    http: null,
    backends: { members: { port }, drainedMembers: [], static: [] },
    healthCheck: defaultHealthCheck,
  };
}

function checkOf(check: OldCheck): HealthCheckSpec {
  const { type, intervalMs, rise, fall } = check;
  return {
    ...defaultHealthCheck,
    type,
    intervalMs,
    rise,
    fall,
    path: check.path ?? defaultHealthCheck.path,
    expectStatus: check.status ?? defaultHealthCheck.expectStatus,
  };
}

/** As the old tool calls it, as far as a name of ours may be so, and none twice. */
function nameFor(old: string, names: Set<string>): string {
  const base = old.replace(/[^a-zA-Z0-9._-]/g, '-').replace(/^[^a-zA-Z0-9]+/, '') || 'frontend';
  const short = base.slice(0, 56);
  let name = short;
  for (let count = 2; names.has(name); count++) name = `${short}-${count}`;
  names.add(name);
  return name;
}

/**
 * Servers that are just the members' own are written as such, so that who joins later serves too.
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
        ({ address, port, weight, draining }) =>
          members.has(address) && port === first.port && weight === first.weight && !draining,
      );
    if (!isOurs) return frontend;
    const backends = { members: { port: first.port }, drainedMembers: [], static: [] };
    return { ...frontend, backends };
  });
  return { ...spec, frontends };
}
