/**
 * Obtains a token for the health checks if the API servers refuse anonymous requests. The token is
 * used only after an API server whose certificate was verified has accepted it.
 */
import { get } from 'node:https';
import type { Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { hostOf } from '../../cluster/assign.ts';
import type { Operations } from '../../cluster/operations.ts';
import { isKubernetesApi } from '../../cluster/spec/defaults.ts';
import { parseSpecDocument } from '../../cluster/spec/parse.ts';
import type { MemberStatus } from '../../cluster/status/document.ts';
import { apiServerName, probeAccount, requestToken } from '../../services/controller/account.ts';
import { withKubeconfig } from '../../services/controller/setup.ts';

const TIMEOUT_MS: Millis = 5_000;

export interface Backend {
  readonly host: string;
  readonly port: number;
}

/** The API servers on the members, if a frontend balances across them. */
export async function apiBackends(
  agent: Operations,
  members: readonly MemberStatus[],
): Promise<readonly Backend[]> {
  const document = await agent.getSpec({ local: false });
  const { spec } = parseSpecDocument(document);
  const port = spec.frontends.find(isKubernetesApi)?.backends.members?.port;
  if (port === undefined) return [];
  return members
    .filter(({ role }) => role === 'voter' || role === 'learner')
    .map(({ address }) => ({ host: hostOf(address), port }));
}

export interface ProbeCredentials {
  readonly token?: string;
  /** Why there is no token, although one may be needed. */
  readonly problem?: string;
}

export function obtainProbeToken(
  kubeconfig: string,
  backends: readonly Backend[],
): Promise<ProbeCredentials> {
  return withKubeconfig(kubeconfig, "request the health check's token", async (api, target) => {
    const probeAll = (token?: string): Promise<(number | string)[]> =>
      Promise.all(backends.map((backend) => readiness(backend, target.caCertificate, token)));
    const anonymous = await probeAll();
    if (!anonymous.some(isRefusal)) {
      const isUnknown = backends.length > 0 && anonymous.every((it) => typeof it === 'string');
      return isUnknown ? { problem: `no member's API server was verified (${anonymous[0]})` } : {};
    }
    const { token } = await requestToken(api, probeAccount);
    if ((await probeAll(token)).some((it) => typeof it === 'number' && !isRefusal(it)))
      return { token };
    const account = `${probeAccount.namespace}/${probeAccount.name}`;
    return { problem: `the API servers do not let the ServiceAccount ${account} read /readyz` };
  });
}

function isRefusal(result: number | string): boolean {
  return result === 401 || result === 403;
}

/** The HTTP status, or why there is none. */
function readiness({ host, port }: Backend, ca: string, token?: string): Promise<number | string> {
  return new Promise((resolve) => {
    const options = {
      host,
      port,
      path: '/readyz',
      ca: [ca],
      servername: apiServerName,
      headers: token === undefined ? {} : { authorization: `Bearer ${token}` },
      agent: false,
      signal: AbortSignal.timeout(TIMEOUT_MS),
    };
    get(options, (response) => {
      resolve(response.statusCode ?? 0);
      response.destroy();
    }).on('error', (error) => resolve(`${host}: ${describeError(error)}`));
  });
}
