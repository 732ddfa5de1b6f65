/**
 * A real kube-apiserver and etcd as plain processes on one lab host, without nodes, and by default
 * without controllers. They end with the lab.
 */
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { Agent, request } from 'node:https';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import { binary } from '../../kubernetes/binaries.ts';
import type { Child } from './children.ts';
import { until } from './clock.ts';
import type { Host } from './host.ts';

const forwarder = fileURLToPath(new URL('programs/socket-forwarder-child.ts', import.meta.url));

export class KubeApi {
  readonly host: Host;
  readonly port: number;
  /** Path of an administrator's kubeconfig. */
  readonly kubeconfig: string;
  readonly #token = randomUUID();
  readonly #agent = new Agent({ keepAlive: true, maxSockets: 8 });
  readonly #flags: readonly string[];
  #server: Child | null = null;

  private constructor(host: Host, port: number, flags: readonly string[]) {
    this.#flags = flags;
    this.host = host;
    this.port = port;
    this.kubeconfig = this.#path('admin.conf');
  }

  /** @param flags further flags of kube-apiserver */
  static async start(host: Host, port = 6443, flags: readonly string[] = []): Promise<KubeApi> {
    const api = new KubeApi(host, port, flags);
    api.#writeFiles();
    host.spawn([binary('etcd'), `--data-dir=${api.#path('etcd')}`, '--unsafe-no-fsync'], {
      log: 'etcd',
    });
    host.spawn([process.execPath, forwarder, api.#path('api.sock'), `${port}`], {
      log: 'forwarder',
    });
    await api.startServer();
    return api;
  }

  get server(): Child {
    if (this.#server === null) throw new Error('the API server was not started');
    return this.#server;
  }

  async startServer(): Promise<void> {
    const argv = [
      binary('kube-apiserver'),
      '--etcd-servers=http://127.0.0.1:2379',
      `--advertise-address=${this.host.address}`,
      `--secure-port=${this.port}`,
      `--cert-dir=${this.#path('')}`,
      `--token-auth-file=${this.#path('tokens.csv')}`,
      '--authorization-mode=RBAC',
      '--service-account-issuer=https://kubernetes.default.svc',
      `--service-account-key-file=${this.#path('sa.key')}`,
      `--service-account-signing-key-file=${this.#path('sa.key')}`,
      '--service-cluster-ip-range=10.96.0.0/16,fd96::/112',
      ...this.#flags,
    ];
    this.#server = this.host.spawn(argv, { log: 'kube-apiserver' });
    const isReady = async (): Promise<boolean> => {
      await this.#send('GET', '/readyz');
      await this.#send('GET', '/api/v1/namespaces/default/services/kubernetes');
      return true;
    };
    const saw = (): string => this.server.log().slice(-2_000);
    await until(() => !this.server.alive || isReady().catch(() => false), {
      everyMs: 250,
      what: 'the API server',
      saw,
    });
    if (!this.server.alive) throw new Error(`the API server has exited:\n${saw()}`);
  }

  /** Runs kube-controller-manager with only these controllers, such as `daemonset`. */
  startControllers(...names: readonly string[]): void {
    const flags = [`--controllers=${names.join()}`, '--leader-elect=false', '--secure-port=0'];
    this.host.spawn(
      [binary('kube-controller-manager'), `--kubeconfig=${this.kubeconfig}`, ...flags],
      {
        log: 'kube-controller-manager',
      },
    );
  }

  async killServer(): Promise<void> {
    this.server.signalGroup('SIGKILL');
    await this.server.ended;
  }

  /** Restarts the server with a new CA, as after `kubeadm reset` and `init`. */
  async replaceCa(): Promise<void> {
    await this.killServer();
    for (const name of ['apiserver.crt', 'apiserver.key']) rmSync(this.#path(name));
    await this.startServer();
  }

  /** A request as the administrator. PATCH sends a JSON merge patch. */
  async call<T>(method: string, path: string, body?: object): Promise<T> {
    return JSON.parse(await this.#send(method, path, body)) as T;
  }

  /** Every version that the objects of a collection have had since that of an earlier list. */
  async versionsSince<T>(path: string, resourceVersion: string): Promise<T[]> {
    const query = `watch=1&timeoutSeconds=1&resourceVersion=${resourceVersion}`;
    const lines = (await this.#send('GET', `${path}?${query}`)).split('\n').filter(Boolean);
    return lines.map((line) => {
      const { type, object } = JSON.parse(line) as { type: string; object: T };
      if (type === 'ERROR') throw new Error(`watch ${path}: ${line}`);
      return object;
    });
  }

  /** Creates a LoadBalancer Service in the namespace `default`, on port 80 by default. */
  async createService(name: string, spec: object = {}, annotations: object = {}): Promise<void> {
    await this.call('POST', '/api/v1/namespaces/default/services', {
      metadata: { name, annotations },
      spec: {
        type: 'LoadBalancer',
        allocateLoadBalancerNodePorts: false,
        ports: [{ port: 80 }],
        ...spec,
      },
    });
  }

  /** Gives a Service a ready IPv4 endpoint. Without one, a routed pool does not announce it. */
  async addEndpoint(name: string, namespace = 'default'): Promise<void> {
    await this.call('POST', `/apis/discovery.k8s.io/v1/namespaces/${namespace}/endpointslices`, {
      metadata: { name, labels: { 'kubernetes.io/service-name': name } },
      addressType: 'IPv4',
      endpoints: [{ addresses: [this.host.address] }],
    });
  }

  #send(method: string, path: string, body?: object): Promise<string> {
    const type = method === 'PATCH' ? 'application/merge-patch+json' : 'application/json';
    return new Promise((resolve, reject) => {
      const sent = request({
        method,
        path,
        agent: this.#agent,
        socketPath: this.#path('api.sock'),
        servername: 'kubernetes.default.svc',
        ca: readFileSync(this.#path('apiserver.crt')),
        headers: { authorization: `Bearer ${this.#token}`, 'content-type': type },
      });
      sent.on('error', reject).on('response', (response) => {
        const fail = (answer: string): void => reject(new Error(`${method} ${path}: ${answer}`));
        text(response).then((response.statusCode ?? 500) < 300 ? resolve : fail, reject);
      });
      sent.end(body && JSON.stringify(body));
    });
  }

  #path(name: string): string {
    return join(this.host.directory, 'kube', name);
  }

  #writeFiles(): void {
    mkdirSync(this.#path(''), { mode: 0o700 });
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
    const cluster = {
      server: `https://${this.host.address}:${this.port}`,
      'certificate-authority': this.#path('apiserver.crt'),
    };
    const files = {
      'sa.key': privateKey.export({ type: 'sec1', format: 'pem' }),
      'tokens.csv': `${this.#token},admin,admin,system:masters\n`,
      'admin.conf': JSON.stringify({
        apiVersion: 'v1',
        kind: 'Config',
        clusters: [{ name: 'lab', cluster }],
        users: [{ name: 'admin', user: { token: this.#token } }],
        contexts: [{ name: 'lab', context: { cluster: 'lab', user: 'admin' } }],
        'current-context': 'lab',
      }),
    };
    for (const [name, content] of Object.entries(files))
      writeFileSync(this.#path(name), content, { mode: 0o600 });
  }
}
