/** The baselines: no balancer, and other balancers tuned for two CPUs as their manuals advise. */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Child } from '../../test/lab/harness/children.ts';
import type { Host } from '../../test/lab/harness/host.ts';
import { must } from '../../test/lab/harness/shell.ts';
import { DNS_PORT } from './dns.ts';
import { listening, type Needs, type Scene, SERVICE_PORT } from './scene.ts';

/** It ends with the lab. */
export interface Service {
  /** The address that the client connects to. */
  readonly address: string;
  /** Processes that carry it, on all hosts; none where the kernel does it alone. */
  pids(): readonly number[];
}

export interface Contender extends Needs {
  readonly name: string;
  /** The number of idle connections to hold; by default, the limit of one process. */
  readonly idleConnections?: number;
  start(scene: Scene): Promise<Service>;
}

export const direct: Contender = {
  name: 'direct',
  async start({ servers }) {
    const address = servers[0]?.address ?? '';
    return { address, pids: () => [] };
  },
};

/** HAProxy in TCP mode, two threads, no timeouts or logs in the way, splicing as it sees fit. */
export const haproxy = haproxyWith('haproxy', 'splice-auto');

/** The same, made to splice every answer: better for long streams, worse for short answers. */
export const haproxySplicing = haproxyWith('haproxy, splicing', 'splice-response');

/** HAProxy in HTTP mode. Like the data path `http`, it tells the servers the client's address. */
export const haproxyHttp = haproxyWith('haproxy http', 'forwardfor', 'http');

function haproxyWith(name: string, option: string, mode = 'tcp'): Contender {
  return {
    name,
    start: (scene) =>
      startPeer(
        scene,
        'haproxy',
        (file) => ['haproxy', '-db', '-f', file],
        (backends) =>
          `global
  nbthread 2
  maxconn 7500
defaults
  mode ${mode}
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  option ${option}
listen service
  bind ${scene.lab.vip}:${SERVICE_PORT} backlog 4096
  balance roundrobin
${backends.map((to, at) => `  server s${at} ${to} check\n`).join('')}`,
      ),
  };
}

/** nginx's stream module. */
export const nginxStream = nginxWith(
  'nginx stream',
  (scene) => `stream {
  upstream service { ${upstreams(scene, SERVICE_PORT)} }
  server {
    listen ${scene.lab.vip}:${SERVICE_PORT} backlog=4096 reuseport;
    proxy_pass service; proxy_timeout 1h; tcp_nodelay on;
  }
}`,
);

/**
 * nginx as an HTTP proxy that keeps its connections to the servers, and as a UDP proxy that keeps a
 * client's session between queries.
 */
export const nginxHttpAndUdp = nginxWith(
  'nginx',
  (scene, directory = scene.balancer.directory) => `stream {
  upstream dns { ${upstreams(scene, DNS_PORT)} }
  server { listen ${scene.lab.vip}:${DNS_PORT} udp reuseport; proxy_pass dns; proxy_timeout 30s; }
}
http {
  access_log off; keepalive_requests 100000000;
  client_body_temp_path ${directory}; proxy_temp_path ${directory}; fastcgi_temp_path ${directory};
  uwsgi_temp_path ${directory}; scgi_temp_path ${directory};
  upstream service { ${upstreams(scene, SERVICE_PORT)} keepalive 128; keepalive_requests 10000000; }
  server {
    listen ${scene.lab.vip}:${SERVICE_PORT} backlog=4096 reuseport;
    location / {
      proxy_pass http://service; proxy_http_version 1.1; proxy_set_header Connection "";
      proxy_set_header X-Forwarded-For $remote_addr;
    }
  }
}`,
);

function upstreams({ servers }: Scene, port: number): string {
  return servers.map(({ address }) => `server ${address}:${port};`).join(' ');
}

/** nginx with one worker per CPU. */
function nginxWith(name: string, blocks: (scene: Scene) => string): Contender {
  return {
    name,
    start: (scene) =>
      startPeer(
        scene,
        'nginx',
        (file) => ['nginx', '-c', file, '-e', 'stderr'],
        () => `load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off; user root; worker_processes 2; worker_rlimit_nofile 20000;
pid ${join(scene.balancer.directory, 'nginx.pid')}; error_log stderr crit;
events { worker_connections 16384; }
${blocks(scene)}
`,
      ),
  };
}

/** A peer program on the balancing host, which gets the address by hand. */
async function startPeer(
  { lab, balancer, servers }: Scene,
  name: string,
  argv: (file: string) => readonly string[],
  configuration: (backends: readonly string[]) => string,
): Promise<Service> {
  const file = join(balancer.directory, `${name}.conf`);
  writeFileSync(file, configuration(servers.map(({ address }) => `${address}:${SERVICE_PORT}`)));
  await addAddress(balancer, lab.vip);
  const child = balancer.spawn(argv(file), { log: name });
  await listening(lab.client, lab.vip, SERVICE_PORT);
  return { address: lab.vip, pids: () => family(child) };
}

export async function addAddress(host: Host, ip: string): Promise<void> {
  await must(['ip', '-n', host.namespace, 'addr', 'add', `${ip}/32`, 'dev', 'eth0']);
}

/** The process and whatever descends from it. */
export function family(child: Child): readonly number[] {
  const parents = new Map<number, number>();
  for (const name of readdirSync('/proc')) {
    if (!/^\d+$/.test(name)) continue;
    const parent = parentOf(Number(name));
    if (parent !== null) parents.set(Number(name), parent);
  }
  const members = [child.pid];
  for (const member of members) {
    for (const [pid, parent] of parents) if (parent === member) members.push(pid);
  }
  return members;
}

function parentOf(pid: number): number | null {
  try {
    const text = readFileSync(`/proc/${pid}/stat`, 'utf8');
    return Number(text.slice(text.lastIndexOf(')') + 2).split(' ')[1]);
  } catch {
    // It has ended since the folder was read.
    return null;
  }
}
