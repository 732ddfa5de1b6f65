/** dnsmasq on the lab's client host, as the only DNS server of the lab's agents. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Child } from './children.ts';
import { until } from './clock.ts';
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';

/** Runs in the private mount namespace that `ip netns exec` creates. */
const bindFiles = `
for file in resolv.conf hosts nsswitch.conf; do mount --bind "$1/$file" "/etc/$file"; done
shift
exec "$@"
`;

export class DnsServer {
  readonly #host: Host;
  readonly #zoneFile: string;
  readonly #records = new Map<string, readonly string[]>();
  readonly #child: Child;

  private constructor(host: Host) {
    this.#host = host;
    this.#zoneFile = join(host.directory, 'zone');
    writeFileSync(this.#zoneFile, '');
    const isolated = ['--conf-file=/dev/null', '--no-resolv', '--no-hosts', '--local=/#/'];
    const argv = ['dnsmasq', '--no-daemon', ...isolated, `--addn-hosts=${this.#zoneFile}`];
    this.#child = host.spawn(argv, { log: 'dnsmasq' });
  }

  /** It has no upstream server, and ends with the lab. */
  static async start({ client }: Lab): Promise<DnsServer> {
    const server = new DnsServer(client);
    const log = (): string => server.#child.log();
    await until(() => log().includes(server.#zoneFile), { what: 'dnsmasq to start', saw: log });
    return server;
  }

  /** Makes agents started on `host` use this server, with `etcHosts` as their /etc/hosts. */
  configure(host: Host, etcHosts = ''): void {
    const resolver = `nameserver ${this.#host.address}\nsearch .\noptions timeout:2 attempts:1\n`;
    writeFileSync(join(host.directory, 'resolv.conf'), resolver);
    writeFileSync(join(host.directory, 'hosts'), `${etcHosts}\n`);
    writeFileSync(join(host.directory, 'nsswitch.conf'), 'hosts: files dns\n');
    host.agentWrapper = ['sh', '-ec', bindFiles, 'sh', host.directory, ...host.agentWrapper];
  }

  set(name: string, ...addresses: readonly string[]): void {
    this.#records.set(name, addresses);
    const lines = [...this.#records].flatMap(([each, ips]) => ips.map((ip) => `${ip} ${each}\n`));
    writeFileSync(this.#zoneFile, lines.join(''));
    this.#child.signal('SIGHUP');
  }

  /** Queries time out until the result is disposed. */
  hang(): Disposable {
    this.#child.signal('SIGSTOP');
    return { [Symbol.dispose]: () => this.#child.signal('SIGCONT') };
  }
}
