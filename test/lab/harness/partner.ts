/** A server outside the cluster that records the addresses and ports of the pods that call it. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import { until } from './clock.ts';
import type { KubeApi } from './kube-api.ts';
import type { Lab } from './lab.ts';
import type { Flow, PartnerConfig } from './programs/partner-child.ts';
import { Station } from './station.ts';

export const PARTNER_PORT = 5_061;
/** Of the callers' UDP sockets. */
export const CALLER_PORT = 5_060;
export const callerProgram = fileURLToPath(new URL('programs/caller-child.ts', import.meta.url));
/** More than the partner keeps in `unanswered`. */
const FRESH_REPLIES = 30;

export class Partner {
  readonly addresses: readonly string[];
  readonly #station: Station;

  private constructor(addresses: readonly string[], station: Station) {
    this.addresses = addresses;
    this.#station = station;
  }

  /** @param addresses one for each family, which the lab's client host must have */
  static async start(lab: Lab, addresses: readonly string[]): Promise<Partner> {
    const station = await Station.start({
      namespace: lab.client.namespace,
      program: new URL('programs/partner-child.ts', import.meta.url),
      config: { addresses, port: PARTNER_PORT } satisfies PartnerConfig,
      logFile: lab.logFile('partner'),
    });
    return new Partner(addresses, station);
  }

  /** The arguments of {@link callerProgram}. */
  callerArguments(name: string, to = this.addresses, sourcePort = CALLER_PORT): string[] {
    return [name, `${sourcePort}`, `${PARTNER_PORT}`, ...to];
  }

  async flows(caller: string): Promise<Flow[]> {
    const all = (await this.#station.request('flows', null)) as Flow[];
    return all.filter((flow) => flow.caller === caller);
  }

  /**
   * Waits until the caller's flows come from these addresses, and its replies arrive.
   *
   * @param sources one for each of {@link addresses}
   */
  async untilFrom(
    caller: string,
    sources: readonly string[],
    protocols: readonly Flow['protocol'][] = ['tcp', 'udp'],
  ): Promise<Flow[]> {
    let flows: Flow[] = [];
    /** By flow and source, the replies when it was first seen. */
    const first = new Map<string, number>();
    const isAnswered = ({ protocol, to, sources: seen, replies }: Flow): boolean => {
      const key = `${protocol} ${to} ${seen.length}`;
      if (!first.has(key)) first.set(key, replies);
      const isExpected = seen.at(-1)?.address === sources[this.addresses.indexOf(to)];
      return isExpected && replies >= (first.get(key) ?? 0) + FRESH_REPLIES;
    };
    return until(
      async () => {
        flows = (await this.flows(caller)).filter(({ protocol }) => protocols.includes(protocol));
        return flows.filter(isAnswered).length === protocols.length * sources.length && flows;
      },
      { everyMs: 100, what: `${protocols} of ${caller} from ${sources}`, saw: () => flows },
    );
  }

  /** Sends a datagram to the callers' port, so that the partner is the client of that flow. */
  async greet(targets: readonly string[]): Promise<void> {
    await this.#station.request(
      'greet',
      targets.map((address) => ({ address, port: CALLER_PORT })),
    );
  }

  /** Ends the TCP connections from other addresses, as a firewall would. Callers reconnect. */
  async refuseOthers(sources: readonly string[]): Promise<void> {
    await this.#station.request('refuse-others', sources);
  }

  /** Asserts that `act` changes no flow's address or port, and costs no message or reply. */
  async assertUndisturbed<T>(
    caller: string,
    sources: readonly string[],
    act: () => Promise<T>,
  ): Promise<T> {
    const summary = ({ protocol, to, sources, unanswered }: Flow): object => {
      return { protocol, to, sources, lost: Math.min(...unanswered) };
    };
    const before = await this.untilFrom(caller, sources);
    const result = await act();
    const changed = (await this.flows(caller)).map(({ sources }) => sources);
    assert.deepEqual(
      changed,
      before.map(({ sources }) => sources),
    );
    assert.deepEqual((await this.untilFrom(caller, sources)).map(summary), before.map(summary));
    return result;
  }
}

export interface PodObject {
  readonly name: string;
  readonly node: string;
  readonly addresses: readonly string[];
  readonly namespace?: string;
}

/** Creates a running Pod in an API server without kubelets. Egress covers only such addresses. */
export async function addPodObject(api: KubeApi, pod: PodObject): Promise<void> {
  const { name, node: nodeName, addresses, namespace = 'default' } = pod;
  const path = `/api/v1/namespaces/${namespace}`;
  await api.call('POST', `${path}/serviceaccounts`, { metadata: { name } });
  await api.call('POST', `${path}/pods`, {
    metadata: { name },
    spec: { nodeName, serviceAccountName: name, containers: [{ name: 'main', image: 'none' }] },
  });
  const status = { phase: 'Running', podIPs: addresses.map((ip) => ({ ip })) };
  await api.call('PATCH', `${path}/pods/${name}/status`, { status });
}
