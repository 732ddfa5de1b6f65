/** Warnings about the backends of this host's frontends, and about their health checks. Pure. */

import { deniedHere } from '../../base/tcp-probe.ts';
import { abridged } from '../../base/words.ts';
import { distributionOf, startsWithKubernetes } from '../distributions.ts';
import type { Detection } from '../findings/finding.ts';
import { isKubernetesApi } from '../spec/defaults.ts';
import { isAnonymousCheck, unbalancedNames } from '../spec/frontend-options.ts';
import type { Spec } from '../spec/spec.ts';
import { caRemedy } from './ca-remedy.ts';
import type { LocalBackend, LocalFacts, LocalFrontend } from './local-facts.ts';
import { isDenied } from './observed-by.ts';
import { endpointOf } from './words.ts';

/**
 * How early to warn that an API server's certificate expires. kubeadm's certificates last a year,
 * and nothing renews them between upgrades.
 */
const EXPIRY_WARNING_MS = 30 * 24 * 3600 * 1000;

/**
 * The frontends whose backends should be ready by now. Until a new cluster has had its first
 * healthy API server, that excludes the frontends whose backends start with Kubernetes.
 */
function judged({ frontends, awaitsFirstServer }: LocalFacts): readonly LocalFrontend[] {
  return frontends.filter((it) => !(awaitsFirstServer === true && startsWithKubernetes(it)));
}

export function backendFaults(local: LocalFacts, spec: Spec): Detection[] {
  const unbalanced = unbalancedNames(spec);
  return [
    ...local.frontends
      .filter(({ name, backends }) => backends.length === 0 && !unbalanced.has(name))
      .map(
        ({ name }): Detection => ({
          code: 'no-backend',
          subject: name,
          message: `${name} has no backend`,
        }),
      ),
    ...judged(local).flatMap((frontend) => [
      ...downBackends(frontend, spec),
      ...degradedBackends(frontend, spec),
      ...blindCheck(frontend, spec),
    ]),
  ];
}

function downBackends(frontend: LocalFrontend, spec: Spec): Detection[] {
  const { name, backends } = frontend;
  const down = backends.filter((it) => it.state === 'down' && !isCheckDenied(it));
  if (down[0] !== undefined && down.length === backends.length) {
    const message = `no backend of ${name} answers: ${down[0].reason}`;
    const remedy = `start one of them to serve ${endpointOf(frontend)}`;
    return [{ code: 'all-backends-down', subject: name, message, remedy }];
  }
  return down.map((backend) => ({
    code: 'backend-down',
    subject: `${name}/${backend.name}`,
    message: `backend ${backend.name} of ${name} is down: ${backend.reason}`,
    remedy: withCauses(
      `${remedyFor(backend)}, its clients go to the others`,
      backend,
      frontend,
      spec,
    ),
  }));
}

/** Reports the backends that still get connections, but whose clients may see errors. */
function degradedBackends(frontend: LocalFrontend, spec: Spec): Detection[] {
  return frontend.backends
    .filter((it) => it.state === 'degraded' && it.cannotProbe !== true && !isCheckDenied(it))
    .map((backend) => ({
      code: 'backend-degraded',
      subject: `${frontend.name}/${backend.name}`,
      message: `backend ${backend.name} of ${frontend.name} is degraded: ${backend.reason}`,
      remedy: withCauses(
        `${remedyFor(backend)}, clients of ${endpointOf(frontend)} may see errors`,
        backend,
        frontend,
        spec,
      ),
    }));
}

/**
 * An API server that refuses the health check gives the same answer when it is ready and when it
 * has lost etcd. It keeps its clients in both cases, so the verdict cannot vouch for them.
 *
 * `kubernetes connect` gives credentials only to an ordinary check of the members' API servers.
 * The operator must give them to any other check.
 */
function blindCheck(frontend: LocalFrontend, spec: Spec): Detection[] {
  if (!isKubernetesApi(frontend)) return [];
  const blind = frontend.backends.filter((it) => it.state === 'up' && it.unauthorized === true);
  const declared = spec.frontends.find(({ name }) => name === frontend.name);
  if (blind.length === 0 || declared === undefined) return [];
  const names = abridged(blind.map(({ name }) => name));
  const detection: Detection = {
    code: 'health-check-unauthorized',
    subject: frontend.name,
    message:
      `health checks cannot see the readiness of ${names}, which answer 401 or 403, ` +
      `so clients of ${endpointOf(frontend)} also reach a server whose etcd hangs`,
  };
  if (declared.backends.members && isAnonymousCheck(declared.healthCheck)) return [detection];
  const remedy =
    `give the healthCheck of ${frontend.name} a caFile and a valid tokenFile, or certFile and ` +
    'keyFile, with `holdfast apply`';
  return [{ ...detection, remedy }];
}

/** Adds the likely cause to a remedy, if the health check's failure points to a wrong setting. */
function withCauses(
  remedy: string,
  { name, reason }: LocalBackend,
  frontend: LocalFrontend,
  spec: Spec,
): string {
  // An etcd-only server of RKE2 refuses connections to the API's port, just as a stopped one does.
  const isRke2 = distributionOf(spec).name === 'rke2' && startsWithKubernetes(frontend);
  if (isRke2 && reason.includes('connect refused'))
    return `${remedy}; if it is an etcd-only server, run \`holdfast backend drain ${name}\``;
  const cause = caRemedy(reason) ?? proxyHeaderRemedy(reason, frontend, spec);
  return cause === null ? remedy : `${remedy}; ${cause}`;
}

/**
 * A server that demands a PROXY protocol header closes a connection that begins otherwise. A server
 * that gets an unexpected header closes too, or complains in plain HTTP, also on a TLS port.
 */
function proxyHeaderRemedy(reason: string, frontend: LocalFrontend, spec: Spec): string | null {
  const isClosed = reason.includes('closed without an answer');
  if (!isClosed && !/^400\b|the response is not /.test(reason)) return null;
  const { name } = frontend;
  const version = spec.frontends.find((each) => each.name === name)?.proxyProtocol;
  if (version !== undefined)
    return `check that the server accepts the PROXY header ${version}, or remove \`proxyProtocol\``;
  // An API server never demands the header, but closes connections while it restarts.
  if (!isClosed || isKubernetesApi(frontend)) return null;
  return `if the server demands a PROXY header, set \`proxyProtocol\` on the frontend ${name}`;
}

function remedyFor(backend: LocalBackend): string {
  const { address, state, failingChecks = [], unauthorized, badCertificate } = backend;
  if (badCertificate === true || caRemedy(backend.reason) !== null)
    return `replace the certificate on ${address}`;
  if (backend.reason.includes('apiserver disabled'))
    return `run \`holdfast backend drain ${backend.name}\`, because it is an etcd-only server`;
  if (unauthorized === true) return 'run `holdfast kubernetes connect` if this lasts';
  if (failingChecks.includes('shutdown')) return 'wait for it to restart';
  if (failingChecks.some((name) => name.startsWith('etcd'))) return `check the etcd of ${address}`;
  const isRunning = state === 'degraded' || failingChecks.length > 0;
  return isRunning ? `check its log on ${address}` : `start it on ${address}`;
}

/**
 * Reports the health checks that this host cannot run. If this host became the holder, it would
 * send clients to every backend that accepts a TCP connection, whether healthy or not.
 */
export function healthCheckFaults(local: LocalFacts): Detection[] {
  return judged(local).flatMap((frontend) => {
    const backend = frontend.backends.find((it) => it.cannotProbe && it.state === 'degraded');
    if (backend === undefined) return [];
    const [cause] = backend.reason.replace('cannot probe: ', '').split('; ');
    const check = `the health check of ${frontend.name} (${endpointOf(frontend)})`;
    const message = `${local.name} cannot run ${check}: ${cause}`;
    return [{ code: 'health-check-broken', subject: frontend.name, message }];
  });
}

function isCheckDenied({ reason }: LocalBackend): boolean {
  return reason.startsWith(deniedHere);
}

/**
 * Reports the connections to members, backends and VIPs that this host forbids. Their failure is no
 * fault of the servers or of the network, so no other finding mentions it.
 */
export function deniedConnections({ name, contacts, frontends, vips }: LocalFacts): Detection[] {
  const targets = [
    ...([...contacts.values()].some((it) => it.isDenied) ? ['other members'] : []),
    ...frontends.flatMap((it) =>
      it.backends.some(isCheckDenied) ? `the backends of ${it.name}` : [],
    ),
    ...vips.flatMap(({ address, observed }) => (observed && isDenied(observed) ? address : [])),
  ];
  if (targets.length === 0) return [];
  const message =
    `a policy on ${name}, such as SELinux or AppArmor, denies the agent's connections to ` +
    abridged(targets);
  return [{ code: 'connections-denied', message }];
}

/** Warnings that are not known to affect a client yet. */
export function backendAdvice(local: LocalFacts, wallNowMs: number): Detection[] {
  return local.frontends.filter(isKubernetesApi).flatMap((frontend) => {
    const serving = frontend.backends.filter(({ state }) => state === 'up');
    const expiring = serving.filter(
      ({ certExpires = '' }) => Date.parse(certExpires) - wallNowMs <= EXPIRY_WARNING_MS,
    );
    return [
      ...serving
        .filter(({ badCertificate }) => badCertificate === true)
        .map(
          ({ name, reason }): Detection => ({
            code: 'api-certificate-name',
            subject: name,
            message: `the API server ${name} stays in service, but ${reason}`,
          }),
        ),
      ...expiring.map(
        ({ name, certExpires }): Detection => ({
          code: 'api-certificate-expiring',
          subject: name,
          message: `the certificate of the API server ${name} expires at ${certExpires}`,
        }),
      ),
    ];
  });
}
