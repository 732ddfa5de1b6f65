/**
 * The tools to migrate from: Debian's keepalived and HAProxy on each host of a lab, under a service
 * manager of a few lines, so that a command on the host can stop and start them.
 */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { apiServerPort } from '../harness/api-server.ts';
import type { Host } from '../harness/host.ts';

/** Where HAProxy listens, as the guides for kubeadm have it: the API server has the usual port. */
export const BALANCED_PORT = 8443;

/** A password that must not appear outside keepalived. */
export const secret = 's3cret';

export interface OldTools {
  readonly keepalived: string;
  readonly haproxy: string;
  /** Commands for the host itself. */
  readonly start: string;
  readonly stop: string;
}

export interface OldToolsOptions {
  readonly vip: string;
  /** The prefix in keepalived.conf. Both forms are common. */
  readonly prefix: '' | '/24';
  readonly election: 'multicast' | 'unicast';
}

/** Each host gets its own typical configuration files. */
export function startOldTools(
  hosts: readonly Host[],
  options: OldToolsOptions,
): ReadonlyMap<string, OldTools> {
  return new Map(hosts.map((host, at) => [host.name, startOn(host, at, hosts, options)]));
}

function startOn(
  host: Host,
  at: number,
  hosts: readonly Host[],
  options: OldToolsOptions,
): OldTools {
  const folder = join(host.directory, 'etc');
  mkdirSync(folder);
  const keepalived = join(folder, 'keepalived.conf');
  const haproxy = join(folder, 'haproxy.cfg');
  writeFileSync(keepalived, keepalivedConf(host, at, hosts, options));
  writeFileSync(haproxy, haproxyCfg(hosts));
  host.spawn(['haproxy', '-db', '-f', haproxy], { log: 'haproxy' });
  const pid = (name: string): string => join(folder, `${name}.pid`);
  const wanted = join(folder, 'wanted');
  writeFileSync(wanted, '');
  const daemon =
    `keepalived --dont-fork --log-console --log-detail --vrrp --use-file=${keepalived} ` +
    `--pid=${pid('main')} --vrrp_pid=${pid('vrrp')}`;
  const manager = `while sleep 0.05; do if [ -e ${wanted} ]; then ${daemon}; fi; done`;
  host.spawn(['sh', '-c', manager], { log: 'keepalived' });
  const main = pid('main');
  const end = `kill $(cat ${main}); while [ -e ${main} ]; do sleep 0.05; done`;
  return {
    keepalived,
    haproxy,
    start: `touch ${wanted}`,
    stop: `rm -f ${wanted}; if [ -e ${main} ]; then ${end}; fi`,
  };
}

export function keepalivedConf(
  host: Host,
  at: number,
  hosts: readonly Host[],
  { vip, prefix, election }: OldToolsOptions,
): string {
  const others = hosts.filter((each) => each !== host).map(({ address }) => `    ${address}`);
  const unicast = `  unicast_src_ip ${host.address}\n  unicast_peer {\n${others.join('\n')}\n  }\n`;
  return `! Configuration File for keepalived
global_defs {
  router_id ${host.name}
}
vrrp_instance VI_1 {
  state ${at === 0 ? 'MASTER' : 'BACKUP'}
  interface eth0
  virtual_router_id 51   # the same on all hosts
  priority ${101 - at}
${election === 'unicast' ? unicast : ''}  authentication {
    auth_type PASS
    auth_pass "${secret}"
  }
  virtual_ipaddress {
    ${vip}${prefix}
  }
}
`;
}

export function haproxyCfg(hosts: readonly Host[]): string {
  const servers = hosts.map(({ name, address }) => {
    return `    server ${name} ${address}:${apiServerPort} check check-ssl verify none`;
  });
  return `defaults
    mode tcp
    timeout connect 5s
    timeout client 35s
    timeout server 35s
frontend apiserver
    bind *:${BALANCED_PORT}
    default_backend apiserverbackend
backend apiserverbackend
    option httpchk
    http-check send meth GET uri /readyz
    http-check expect status 200
    balance roundrobin
${servers.join('\n')}
`;
}
