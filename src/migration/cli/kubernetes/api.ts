/**
 * A client of the Kubernetes API for migrations. It retries failed requests, because it often
 * reaches the API through the very VIP that is being moved.
 */

import { type Clock, type Millis, sleep } from '../../../base/clock.ts';
import { OperatingError } from '../../../base/errors.ts';
import { type CallOptions, TooLargeError } from '../../../services/controller/client.ts';
import { type Page, pages } from '../../../services/controller/pages.ts';
import { loadKubeconfig } from '../../../services/controller/setup.ts';
import { Field, namespaceOf, objectName } from '../../kubernetes/manifest.ts';
import { type AskApi, apiClient } from './request.ts';

const ATTEMPTS = 3;
const RETRY_MS: Millis = 500;
const MAX_PAGES = 1_000;

export class ClusterApi {
  readonly ask: AskApi;
  /** The API server's host name or address, as given in the kubeconfig. */
  readonly host: string | undefined;
  readonly #clock: Clock;

  constructor(clock: Clock, ask: AskApi, host?: string) {
    this.host = host;
    this.#clock = clock;
    this.ask = ask;
  }

  static async open(clock: Clock, kubeconfig: string): Promise<ClusterApi> {
    const code = 'kubeconfig-unusable';
    const { config } = await loadKubeconfig(kubeconfig, code);
    const { token, keyData, keyFile } = config.getCurrentUser() ?? {};
    const host = URL.parse(config.getCurrentCluster()?.server ?? '')?.hostname.replace(
      /^\[|]$/g,
      '',
    );
    if (token || keyData || keyFile) return new ClusterApi(clock, apiClient(clock, config), host);
    const message = `${kubeconfig} has no current context with a key or token`;
    const hint =
      'a migration runs no credential plugin; pass an administrator kubeconfig with --kubeconfig';
    throw new OperatingError({ code, message, hint });
  }

  /**
   * Sends a request and returns the object in the reply, or null if the object does not exist. A
   * PATCH is sent as a JSON merge patch.
   */
  async call(
    method: 'GET' | 'PATCH' | 'DELETE',
    path: string,
    body?: object,
    options?: CallOptions,
  ): Promise<Field | null> {
    for (let attempt = 1; ; attempt++) {
      const answer = await this.ask(method, path, body, options).catch((error: unknown) => {
        if (attempt === ATTEMPTS || error instanceof TooLargeError) throw error;
        return null;
      });
      if (answer?.status === 404) return null;
      if (answer !== null && answer.status < 300) return located(answer.body);
      if (answer !== null && (answer.status < 500 || attempt === ATTEMPTS))
        throw failed(`${method} ${path}`, `status ${answer.status}`);
      await sleep(this.#clock, RETRY_MS);
    }
  }

  async list(kind: string, path: string, query: Record<string, string> = {}): Promise<Field[]> {
    let requests = 0;
    const get = async (search: URLSearchParams, options: CallOptions): Promise<Page<object>> => {
      if (++requests > MAX_PAGES) throw failed(`GET ${path}`, `more than ${MAX_PAGES} pages`);
      const list = await this.call('GET', `${path}?${search}`, undefined, options);
      if (!list?.isSet) throw failed(`GET ${path}`, 'no list');
      return list.value as Page<object>;
    };
    const objects: Field[] = [];
    for await (const { items } of pages(get, query))
      objects.push(...(items ?? []).map((item) => located({ ...item, kind })));
    return objects;
  }
}

/**
 * Wraps an object from the API, with a name by which the migration's findings can refer to it.
 * Findings usually give a file name. This object comes from no file, so it is named
 * `kind.namespace.name`.
 */
function located(value: unknown): Field {
  const object = new Field(value, '');
  const parts = [object.at('kind').text.toLowerCase(), namespaceOf(object), objectName(object)];
  return new Field(value, parts.filter(Boolean).join('.'));
}

function failed(request: string, outcome: string): OperatingError {
  return new OperatingError({
    code: 'kubernetes-failed',
    message: `the Kubernetes API answers ${request.split('?')[0]} with ${outcome}`,
    hint: 'pass an administrator kubeconfig with --kubeconfig',
  });
}
