/**
 * Creates and deletes the controller's ServiceAccount. This uses the operator's kubeconfig, which
 * is never stored.
 */
import { readFileSync, statSync } from 'node:fs';
import { dirname, resolve } from 'node:path';
import type { V1Service, V1ServiceAccount } from '@kubernetes/client-node';
import { bufferFromFileOrString, KubeConfig } from '@kubernetes/client-node/dist/config.js';
import { describeError, errorCode, OperatingError } from '../../base/errors.ts';
import { mistakeText, readYamlFile } from '../../config/yaml.ts';
import {
  type AccountObject,
  type AccountOptions,
  accountObjects,
  accountPath,
  clusterIdKey,
  collectionPath,
  holdObjects,
  requestToken,
} from './account.ts';
import { type Api, ApiError, Client, type Target } from './client.ts';
import { credentialPlugin } from './credential-plugin.ts';
import { releaseAllHolds } from './drain-hold.ts';
import { mirror } from './reflector.ts';

export function createAccount(
  kubeconfig: string,
  clusterId: string,
  options: AccountOptions = {},
  definitions: readonly AccountObject[] = [],
): Promise<Target & { readonly token: string }> {
  return withKubeconfig(kubeconfig, 'create the ServiceAccount', async (api, target) => {
    for (const object of [...definitions, ...accountObjects(options)]) {
      const path = collectionPath(object);
      await api.call('POST', path, object).catch((error: unknown) => {
        if (!(error instanceof ApiError && error.status === 409)) throw error;
        return api.call('PATCH', `${path}/${object.metadata.name}`, object);
      });
    }
    await api.call('PATCH', accountPath, ownedBy(clusterId));
    return { ...target, token: (await requestToken(api)).token };
  });
}

/** A merge patch that records which Holdfast cluster uses an object. */
export function ownedBy(clusterId: string): object {
  return { metadata: { annotations: { [clusterIdKey]: clusterId } } };
}

/** The ID of the Holdfast cluster that connected last. Versions up to 0.7.0 did not record it. */
export function accountOwner(kubeconfig: string): Promise<string | undefined> {
  return withKubeconfig(kubeconfig, 'read the ServiceAccount', async (api) => {
    const account = await api.call<V1ServiceAccount>('GET', accountPath).catch((error: unknown) => {
      if (error instanceof ApiError && [403, 404].includes(error.status)) return null;
      throw error;
    });
    return account?.metadata?.annotations?.[clusterIdKey];
  });
}

export function otherOwnerText(kubeconfig: string, subject = 'the ServiceAccount'): string {
  return `${kubeconfig} names a cluster in which another Holdfast cluster set up ${subject}`;
}

/** Each Service's `loadBalancerClass` by its UID; empty for none. */
export function listServiceClasses(kubeconfig: string): Promise<ReadonlyMap<string, string>> {
  return withKubeconfig(kubeconfig, 'list the Services', async (api) => {
    const summarize = ({ spec }: V1Service): string => spec?.loadBalancerClass ?? '';
    return (await mirror(api, { path: '/api/v1/services', summarize })).items;
  });
}

export function deleteAccount(kubeconfig: string): Promise<void> {
  return withKubeconfig(kubeconfig, 'delete the ServiceAccount', (api) =>
    deleteObjects(api, accountObjects()),
  );
}

/**
 * Deletes the objects that `--hold-drain` created. The controller's permission to create pods is
 * deleted first, so that the controller cannot recreate the pods that are deleted afterwards.
 */
export function deleteDrainHold(kubeconfig: string): Promise<void> {
  return withKubeconfig(kubeconfig, 'delete the drain hold', async (api) => {
    await deleteObjects(api, holdObjects.toReversed());
    await releaseAllHolds(api);
  });
}

export async function deleteObjects(api: Api, objects: readonly AccountObject[]): Promise<void> {
  for (const object of objects) {
    const path = `${collectionPath(object)}/${object.metadata.name}`;
    await api.call('DELETE', path).catch((error: unknown) => {
      if (!(error instanceof ApiError && error.status === 404)) throw error;
    });
  }
}

/** @param purpose what the action does, worded to follow "cannot" in an error message */
export async function withKubeconfig<T>(
  file: string,
  purpose: string,
  action: (api: Api, target: Target) => Promise<T>,
): Promise<T> {
  const { config, target } = await loadKubeconfig(file);
  const client = new Client(config);
  try {
    return await action(client, target);
  } catch (error) {
    if (error instanceof OperatingError) throw error;
    throw new OperatingError({
      code: 'kubernetes-failed',
      message: `cannot ${purpose} at ${target.server}: ${describeError(error)}`,
      hint: 'check that the API server is up and that the kubeconfig may manage RBAC',
    });
  } finally {
    client.close();
  }
}

/** @throws OperatingError `bad-kubeconfig`, which quotes nothing from the file */
async function readKubeconfig(file: string): Promise<unknown> {
  const parsed = await readYamlFile(file).catch((error: unknown) => {
    throw unusable(file, describeError(error));
  });
  if (parsed.ok) return parsed.value;
  const { line = null, text = '', isLimit, isStrayCharacter } = parsed.mistakes[0] ?? {};
  const quotesNothing = isLimit || isStrayCharacter || line === null;
  throw unusable(file, mistakeText({ line, text: quotesNothing ? text : 'it is malformed' }));
}

function unusable(file: string, why: string, code = 'bad-kubeconfig'): OperatingError {
  return new OperatingError({
    code,
    message: `cannot use the kubeconfig ${file}: ${why}`,
    hint: 'pass the administrator kubeconfig of this cluster with --kubeconfig',
  });
}

/** @param code the error code to use if the file is YAML, but not a usable kubeconfig */
export async function loadKubeconfig(
  file: string,
  code?: string,
): Promise<{ readonly config: KubeConfig; readonly target: Target }> {
  const invalid = (why: string): OperatingError => unusable(file, why, code);
  const document = await readKubeconfig(file);
  const config = new KubeConfig();
  let caCertificate: string;
  try {
    config.loadFromString(JSON.stringify(document));
    config.makePathsAbsolute(dirname(file));
    const { caFile, caData } = config.getCurrentCluster() ?? {};
    const { certFile, keyFile } = config.getCurrentUser() ?? {};
    for (const path of [caFile, certFile, keyFile]) if (path) checkCredentialFile(path);
    caCertificate = bufferFromFileOrString(caFile, caData)?.toString() ?? '';
  } catch (error) {
    // Do not pass on a parser's message, because it quotes the file, which contains credentials.
    throw invalid(errorCode(error) === undefined ? 'it is malformed' : describeError(error));
  }
  const cluster = config.getCurrentCluster();
  if (cluster === null) throw invalid('it has no current context');
  const { server, skipTLSVerify, tlsServerName: serverName = '' } = cluster;
  if (skipTLSVerify || !server.startsWith('https://')) {
    throw invalid('it does not verify the TLS certificate of the API server');
  }
  const target = { server, serverName, caCertificate };
  try {
    chooseCredentials(config, document as Users, dirname(file), target);
  } catch (error) {
    throw invalid(`its tokenFile is unreadable: ${describeError(error)}`);
  }
  return { config, target };
}

/** The part of a kubeconfig that the client library drops. */
interface Users {
  readonly users: readonly { readonly name: string; readonly user?: { tokenFile?: unknown } }[];
}

/**
 * Makes the current user authenticate as with kubectl. A `tokenFile` takes precedence over a
 * `token`, and a credential plugin runs only for a user who has neither a token nor a certificate.
 *
 * @throws the error of reading the `tokenFile`, unless there is a `token` to fall back on
 */
function chooseCredentials(
  config: KubeConfig,
  { users }: Users,
  directory: string,
  target: Target,
): void {
  const user = config.getCurrentUser();
  if (user === null) return;
  const { tokenFile } = users.find(({ name }) => name === user.name)?.user ?? {};
  let { token } = user;
  // The file may be replaced while a command waits, and the token that it had may then expire. So
  // the file is read for each request. While it is unreadable, the last token stays in use.
  const currentToken = (): string | undefined => {
    if (typeof tokenFile !== 'string' || tokenFile === '') return token;
    const path = resolve(directory, tokenFile);
    try {
      checkCredentialFile(path);
      token = readFileSync(path, 'utf8').trim() || token;
    } catch (error) {
      if (!token) throw error;
    }
    return token;
  };
  const hasToken = Boolean(currentToken());
  if (user.exec && !(hasToken || user.certData || user.certFile))
    config.addAuthenticator(credentialPlugin(user.exec, directory, target));
  Object.assign(user, { exec: undefined });
  Object.defineProperty(user, 'token', { get: currentToken });
}

/**
 * Refuses a path that is not a regular file of reasonable size. Call this before the client library
 * reads the file, because the library has no size limit.
 */
function checkCredentialFile(path: string): void {
  const stats = statSync(path);
  if (stats.isFile() && stats.size <= 1024 * 1024) return;
  const message = `${path} is not a regular file of at most 1 MiB`;
  throw new OperatingError({ code: 'file-unreadable', message });
}
