/** Debian's HAProxy on a host of a lab, in front of the API servers of all, as kubeadm advises. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { apiServerPort } from './api-server.ts';
import type { Child } from './children.ts';
import type { Host } from './host.ts';

/** Checks each API server as Holdfast does by default, and tries another one where one refuses. */
export function startHaproxy(
  servers: readonly Host[],
  host: Host,
  port: number,
  serverPort = apiServerPort,
): Child {
  const file = join(host.directory, 'haproxy.cfg');
  const lines = servers.map(
    ({ name, address }) =>
      `  server ${name} ${address}:${serverPort} check check-ssl verify none inter 1s\n`,
  );
  writeFileSync(
    file,
    `defaults
  mode tcp
  option redispatch
  retries 1
  timeout connect 5s
  timeout client 1h
  timeout server 1h
listen kube-apiserver
  bind :${port}
  balance roundrobin
  option httpchk GET /readyz
${lines.join('')}`,
  );
  return host.spawn(['haproxy', '-db', '-f', file], { log: 'haproxy' });
}
