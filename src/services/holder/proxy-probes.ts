/**
 * Queries the HTTP endpoints of this host's *service proxy*, the program that forwards a Service's
 * packets to its pods. The endpoints are those of kube-proxy, which Cilium and Calico imitate.
 */
import { get } from 'node:http';
import type { Millis } from '../../base/clock.ts';
import type { IpFamily } from '../../base/ip.ts';

const LOOPBACK = '127.0.0.1';
/** On a node whose first address is IPv6, k3s and RKE2 serve the health endpoint only here. */
const LOOPBACK_V6 = '::1';
const HEALTH_PORT = 10_256;
const METRICS_PORT = 10_249;
const TIMEOUT_MS: Millis = 3_000;
/**
 * The timeout for reading metrics is longer, because k3s serves the metrics of all its components
 * on kube-proxy's port, and that response has several megabytes.
 */
const METRICS_TIMEOUT_MS: Millis = 10_000;
const metricPrefix = 'kubeproxy_';
const MAX_BODY_CHARS = 512 * 1024;

/**
 * Matches kube-proxy's metrics once it has written its rules for the first time. Before that, this
 * metric is 0, or is missing in the versions that label it by IP family.
 */
const lastSync = /^kubeproxy_sync_proxy_rules_last_timestamp_seconds(\{[^}]*\})? [1-9]/gm;

/** The families whose rules kube-proxy has written. A metric without that label stands for both. */
function syncedFamilies(metrics: string): IpFamily[] {
  return [...metrics.matchAll(lastSync)].flatMap(([, labels = '']): IpFamily[] => {
    if (labels.includes('ip_family="IPv4"')) return [4];
    return labels.includes('ip_family="IPv6"') ? [6] : [4, 6];
  });
}

export interface HttpAnswer {
  readonly status: number;
  readonly body: string;
}

/**
 * Sends a GET request. Resolves with null unless a complete answer arrives in time, and never
 * rejects.
 *
 * @param linePrefix keeps only the lines that start with this text. The size limit then applies
 *   only to those lines.
 */
export type HttpGet = (
  host: string,
  port: number,
  path: string,
  linePrefix?: string,
) => Promise<HttpAnswer | null>;

export const httpGet: HttpGet = (host, port, path, linePrefix) =>
  new Promise((resolve) => {
    const signal = AbortSignal.timeout(linePrefix === undefined ? TIMEOUT_MS : METRICS_TIMEOUT_MS);
    const request = get({ host, port, path, signal, agent: false }, (response) => {
      let body = '';
      let partialLine = '';
      response.setEncoding('utf8').on('data', (chunk: string) => {
        if (linePrefix === undefined) body += chunk;
        else {
          const lines = (partialLine + chunk).split('\n');
          partialLine = lines.pop() ?? '';
          for (const line of lines) if (line.startsWith(linePrefix)) body += `${line}\n`;
        }
        if (body.length + partialLine.length > MAX_BODY_CHARS) giveUp();
      });
      response.on('end', () => resolve({ status: response.statusCode ?? 0, body }));
      response.on('error', giveUp);
    });
    request.on('error', giveUp);
    function giveUp(): void {
      resolve(null);
      request.destroy();
    }
  });

/**
 * Whether the service proxy is ready to forward traffic.
 *
 * kube-proxy's health endpoint answers 200 from the start, before any rule is written. Only its
 * metrics show when the rules are there, so this reads the metrics too. If no such metrics are
 * served, the health endpoint alone decides.
 *
 * A healthy kube-proxy also fails `/healthz` while its Node is about to be removed, so that a
 * cloud's load balancer drains the node. `/livez` ignores the Node, and then decides. A proxy that
 * lacks that path answers 404, and so stays unhealthy.
 *
 * @param skipsMetrics whether the metrics are already known to show the rules
 * @param onMetrics learns whether the metrics are kube-proxy's, and which IP families have their
 *   rules, whenever they are read
 */
export async function probeProxy(
  get: HttpGet,
  skipsMetrics: boolean,
  onMetrics?: (isKubeProxy: boolean, synced: readonly IpFamily[]) => void,
): Promise<'absent' | 'starting' | 'ready'> {
  const answer = await getLocal(get, HEALTH_PORT, '/healthz');
  if (answer === null) return 'absent';
  const isHealthy =
    answer.status === 200 || (await getLocal(get, HEALTH_PORT, '/livez'))?.status === 200;
  if (!isHealthy) return 'starting';
  if (skipsMetrics) return 'ready';
  const metrics = (await getLocal(get, METRICS_PORT, '/metrics', metricPrefix))?.body ?? '';
  const isKubeProxy = metrics.includes(metricPrefix);
  const synced = syncedFamilies(metrics);
  onMetrics?.(isKubeProxy, synced);
  return isKubeProxy && synced.length === 0 ? 'starting' : 'ready';
}

/**
 * Whether kube-proxy says that it runs in another mode than IPVS. False if it does not answer. The
 * device kube-ipvs0 does not show the mode, because iptables mode leaves it in place.
 */
export async function hasLeftIpvsMode(get: HttpGet): Promise<boolean> {
  const mode = (await getLocal(get, METRICS_PORT, '/proxyMode'))?.body;
  return mode === 'iptables' || mode === 'nftables';
}

async function getLocal(
  get: HttpGet,
  port: number,
  path: string,
  linePrefix?: string,
): Promise<HttpAnswer | null> {
  return (await get(LOOPBACK, port, path, linePrefix)) ?? get(LOOPBACK_V6, port, path, linePrefix);
}

/** kube-proxy's configuration, as JSON text; empty if kube-proxy does not answer. */
export async function readProxyConfig(get: HttpGet, nodeAddress: string): Promise<string> {
  for (const host of [LOOPBACK, LOOPBACK_V6, nodeAddress]) {
    const answer = await get(host, METRICS_PORT, '/configz');
    if (answer !== null) return answer.body;
  }
  return '';
}

/**
 * Asks the `healthCheckNodePort` of a `Local` Service how many of the Service's endpoints the proxy
 * knows on this node. Null if the port gives no such answer.
 */
export async function probeLocalEndpoints(
  get: HttpGet,
  host: string,
  port: number,
): Promise<number | null> {
  const answer = await get(host, port, '/healthz');
  const endpoints = /"localEndpoints":\s*(\d+)/.exec(answer?.body ?? '')?.[1];
  return endpoints === undefined ? null : Number(endpoints);
}
