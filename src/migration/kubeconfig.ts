/** Where a kubeconfig finds its API, and as whom. Takes what YAML made of the text. */
import { OperatingError } from '../base/errors.ts';

export interface ApiAccess {
  readonly server: URL;
  /** PEM; undefined: what this host trusts. */
  readonly ca: string | undefined;
  readonly certificate: string | undefined;
  readonly key: string | undefined;
  readonly token: string | undefined;
}

type Fields = Readonly<Record<string, unknown>>;

/** @throws OperatingError `kubeconfig-unusable`, which quotes nothing of it */
export function parseKubeconfig(
  document: unknown,
  file: string,
  readFile?: (path: string) => string,
): ApiAccess {
  const config = fieldsOf(document);
  const current = config['current-context'];
  const context = fieldsOf(fieldsOf(named(config.contexts, current)).context);
  const cluster = fieldsOf(fieldsOf(named(config.clusters, context.cluster)).cluster);
  const user = fieldsOf(fieldsOf(named(config.users, context.user)).user);
  const server = typeof cluster.server === 'string' ? URL.parse(cluster.server) : null;
  const pem = (fields: Fields, key: string): string | undefined =>
    decoded(fields[`${key}-data`]) ??
    (typeof fields[key] === 'string' ? readFile?.(fields[key]) : undefined);
  const access = {
    ca: pem(cluster, 'certificate-authority'),
    certificate: pem(user, 'client-certificate'),
    key: pem(user, 'client-key'),
    token: typeof user.token === 'string' ? user.token : undefined,
  };
  const isKnown = access.token !== undefined || access.key !== undefined;
  if (server?.protocol === 'https:' && isKnown) return { server, ...access };
  throw new OperatingError({
    code: 'kubeconfig-unusable',
    message: `${file} has no current context with an https server and a key or token inside`,
    hint: 'name one like /etc/kubernetes/admin.conf with --kubeconfig',
  });
}

function named(list: unknown, name: unknown): unknown {
  return Array.isArray(list) ? list.find((each) => fieldsOf(each).name === name) : undefined;
}

function decoded(value: unknown): string | undefined {
  return typeof value === 'string' ? Buffer.from(value, 'base64').toString('utf8') : undefined;
}

function fieldsOf(value: unknown): Fields {
  return typeof value === 'object' && value !== null ? (value as Fields) : {};
}
