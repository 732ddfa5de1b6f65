/** Finds and reads the old tools' configuration files, at the given or the default paths. */
import { existsSync, globSync, readFileSync, statSync } from 'node:fs';
import { dirname, isAbsolute, join, resolve } from 'node:path';
import { OperatingError } from '../../base/errors.ts';
import { manualPath } from '../../base/manual.ts';
import type { Context } from '../../cli-common/context.ts';
import { nameOf, readInput } from '../../cli-common/input.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { decodeText } from '../../config/text.ts';
import { parseHaproxy } from '../haproxy.ts';
import { parseKeepalived } from '../keepalived.ts';
import type { IncludedFile } from '../keepalived-syntax.ts';
import { parseNginx } from '../nginx.ts';
import type { OldTools } from '../plan.ts';
import { refused } from '../source.ts';
import type { Inventory } from './kubernetes/inspect.ts';
import { isDeployedFrom, type OldFiles } from './services.ts';

export interface OldToolOptions {
  readonly keepalived?: string;
  readonly haproxy?: string;
  readonly nginx?: string;
  readonly kubeVip?: string;
  readonly metallb?: string;
  readonly cilium?: string;
  readonly resources?: true;
  readonly kubeconfig?: string;
  readonly set: readonly string[];
}

export interface FoundTools extends OldTools {
  readonly inventory?: Inventory | undefined;
  /** The path of each tool's configuration file, or null if it has none. */
  readonly files: OldFiles;
}

type Host = Pick<Context, 'terminal' | 'hostAddresses'>;

const defaultPaths = {
  keepalived: ['/etc/keepalived/keepalived.conf'],
  haproxy: ['/etc/haproxy/haproxy.cfg'],
  nginx: ['/etc/nginx/nginx.conf'],
  kubeVip: ['/etc/kubernetes/manifests/kube-vip.yaml', '/etc/kubernetes/manifests/kube-vip.yml'],
} as const;

const MAX_FILE_BYTES = 4 * 1024 * 1024;
const MAX_INCLUDED = 1_024;

export async function readOldTools(context: Host, options: OldToolOptions): Promise<FoundTools> {
  const resources = options.metallb ?? options.cilium;
  if (resources !== undefined) return poolsIn(context, resources, options);
  const { terminal } = context;
  const isNamed = [options.keepalived, options.haproxy, options.kubeVip].some((each) => each);
  const place = (tool: keyof typeof defaultPaths): string | null => {
    const usual = isNamed ? undefined : defaultPaths[tool].find((path) => existsSync(path));
    return options[tool] ?? usual ?? null;
  };
  const files = {
    keepalived: place('keepalived'),
    haproxy: place('haproxy'),
    kubeVip: place('kubeVip'),
  };
  if (files.keepalived === null && files.kubeVip === null) throw nothingFound(files.haproxy);
  if (files.keepalived !== null && files.kubeVip !== null) {
    throw new UsageError('found both keepalived and kube-vip: select one with its flag');
  }
  const text = (path: string): Promise<string> => readInput(terminal, path, MAX_FILE_BYTES);
  const variables = variablesOf(options.set);
  const { keepalived, haproxy, kubeVip } = files;
  const nginx = keepalived === null ? (options.nginx ?? null) : place('nginx');
  const { tool = null, inventory } =
    kubeVip === null
      ? {}
      : await (await import('./kubernetes/inspect.ts')).inspectKubeVip(
          await text(kubeVip),
          nameOf(kubeVip),
          options.kubeconfig,
        );
  // kube-vip is normally stopped by moving its manifest away. But Helm values and the output of
  // `kubectl get` only describe a DaemonSet, and moving such a file would stop nothing. Its path is
  // therefore left out of `files`.
  const isCopy =
    tool?.installation?.isStaticPod === false && !isDeployedFrom(absolute(kubeVip) ?? '');
  return {
    inventory,
    files: {
      keepalived: absolute(keepalived),
      haproxy: absolute(haproxy),
      nginx: absolute(nginx),
      kubeVip: isCopy ? null : absolute(kubeVip),
    },
    nginx: nginx === null ? null : parseNginx(await text(nginx), nameOf(nginx), included),
    keepalived:
      keepalived === null
        ? null
        : parseKeepalived(await text(keepalived), nameOf(keepalived), included),
    haproxy:
      haproxy === null ? null : parseHaproxy(await text(haproxy), nameOf(haproxy), variables),
    kubeVip: tool,
  };
}

/**
 * Makes a path absolute for the migration's record, because `rollback` and `finish` may read the
 * record from another working directory.
 */
function absolute(path: string | null): string | null {
  return path === null || path === '-' ? path : resolve(path);
}

function nothingFound(haproxy: string | null): OperatingError {
  const what =
    haproxy === null ? 'no keepalived and no kube-vip' : 'HAProxy, but no tool that holds a VIP';
  return new OperatingError({
    code: 'no-old-tool',
    message: `found ${what} in the default locations`,
    hint: 'name the file with --keepalived or --kube-vip, or use --metallb',
  });
}

/** Parses the `--set NAME=VALUE` flags, which supply the environment variables of haproxy.cfg. */
function variablesOf(given: readonly string[]): Readonly<Record<string, string>> {
  return Object.fromEntries(
    given.map((each) => {
      const [, name, value] = /^([A-Za-z_]\w*)=(.*)$/s.exec(each) ?? [];
      if (name === undefined) throw new UsageError('--set must be NAME=VALUE');
      return [name, value ?? ''];
    }),
  );
}

/** Reads the files that an `include` names. As in keepalived, a pattern need not match any file. */
function included(pattern: string, from: string): readonly IncludedFile[] {
  const path = isAbsolute(pattern) ? pattern : join(dirname(from), pattern);
  const files = globSync(path).sort();
  if (files.length > MAX_INCLUDED) {
    throw new OperatingError({
      code: 'file-unreadable',
      message: `${path} matches more than ${MAX_INCLUDED} files`,
      hint: `check the include in ${from}`,
    });
  }
  return files.flatMap((file) => {
    const about = statSync(file, { throwIfNoEntry: false });
    if (!about?.isFile()) return [];
    if (about.size <= MAX_FILE_BYTES) return [{ file, text: decodeText(readFileSync(file)) }];
    throw new OperatingError({
      code: 'file-unreadable',
      message: `${file} has more than ${MAX_FILE_BYTES} bytes`,
      hint: 'check that it is the right file',
    });
  });
}

/** Reads the address pools in a file of MetalLB's or Cilium's resources. */
async function poolsIn(
  { terminal, hostAddresses }: Host,
  path: string,
  options: OldToolOptions,
): Promise<FoundTools> {
  const { keepalived, haproxy, nginx, kubeVip, metallb, cilium, kubeconfig } = options;
  if (keepalived ?? haproxy ?? nginx ?? kubeVip ?? (metallb && cilium)) {
    const flag = metallb ? '--metallb' : '--cilium';
    throw new UsageError(`${flag} cannot be combined with another tool: migrate one at a time`);
  }
  if (cilium !== undefined && !options.resources)
    throw new UsageError('--cilium needs --resources');
  const { documentsIn, inspectCilium, inspectMetalLb, nodeAddresses } = await import(
    './kubernetes/inspect.ts'
  );
  const { ciliumObjectIn } = await import('../kubernetes/cilium.ts');
  const { hostSubnets, nodeSubnets, withLinkFindings } = await import(
    '../kubernetes/link-findings.ts'
  );
  const [text, file] = [await readInput(terminal, path), nameOf(path)];
  const none = { keepalived: null, haproxy: null, kubeVip: null };
  const found = text.includes('Cilium') ? ciliumObjectIn(documentsIn(text, file)) : undefined;
  if (found !== undefined && !options.resources) {
    throw refused(
      found,
      `a ${found.at('kind').text} is translated only by \`migrate plan --resources --cilium\``,
      `see "Replace another load balancer" in ${manualPath('guides/services.md')}`,
    );
  }
  const isCilium = (cilium ?? found) !== undefined;
  const inspect = isCilium ? inspectCilium : inspectMetalLb;
  const { tool, inventory } = await inspect(text, file, kubeconfig);
  const own = await hostAddresses();
  const nodes = nodeAddresses(inventory?.nodes ?? []);
  const ofNodes = nodes.length > 0 ? nodeSubnets(nodes, own) : null;
  // A finding reports each pool that lies outside the known subnets. Those are normally this host's
  // subnets. But `migrate plan --resources` often runs on a workstation, whose subnets say nothing
  // about the cluster, so with that flag the subnets of the Nodes are used.
  const judged = withLinkFindings(tool, options.resources ? ofNodes : hostSubnets(own));
  return {
    ...none,
    files: none,
    ...(isCilium ? { cilium: judged } : { metalLb: judged, inventory }),
  };
}
