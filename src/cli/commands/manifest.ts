/** `holdfast manifest`: Kubernetes manifests that run the agent from its image. */
import { posix } from 'node:path';
import { Command, Option } from 'commander';
import { type Context, print, type Register } from '../../cli-common/context.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { endpointValue, matchingValue } from '../../cli-common/values.ts';
import { DEFAULT_HTTP_PORT } from '../../config/endpoint.ts';
import { pathsFor } from '../../config/paths.ts';
import { defaultImage, imageRepository } from '../manifest/image.ts';
import { daemonSet, type SecretSource, staticPod, type Workload } from '../manifest/resources.ts';
import { type BootstrapOptions, bootstrapRequest, withBootstrapOptions } from './bootstrap.ts';

interface ManifestOptions extends Omit<BootstrapOptions, 'secretFile'> {
  readonly image?: string;
  readonly secretFile?: string;
  readonly secretName?: string;
}

interface InstallOptions {
  readonly namespace: string;
  readonly values?: string;
  readonly addressRange?: string;
}

const imagePattern = /^[a-z0-9[][\w.:/@[\]-]{0,511}$/i;
const namespacePattern = /^[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?$/;
const secretNamePattern = /^[a-z0-9](?:[a-z0-9.-]{0,251}[a-z0-9])?$/;

export const registerManifest: Register = (program, context) => {
  const manifest = program
    .command('manifest')
    .description('print manifests that run Holdfast in pods');
  const add = (name: string, build: (workload: Workload) => object): Command =>
    withBootstrapOptions(manifest.command(name))
      .option('--image <name>', `container image (default: ${imageRepository}:VERSION)`)
      .option('--agent-config <file>', 'path on each host of settings for a new agent.yaml')
      .option('--data-dir <dir>', 'host directory (default: /var/lib/holdfast and /etc/holdfast)')
      .addOption(new Option('-o, --output <format>', 'output format').choices(['yaml', 'json']))
      .action(async (options: ManifestOptions, command: Command) => {
        if (build === daemonSet && options.name !== undefined) {
          throw new UsageError('--name would give every node the same name: leave it out');
        }
        const resource = build(await workloadOf(context, command));
        const { formatKubernetesYaml } = await import('../yaml.ts');
        print(context, options, resource, formatKubernetesYaml(resource));
      });
  const secretFile = ['--secret-file <file>', 'path of the bootstrap secret on each host'] as const;
  add('pod', staticPod)
    .description('print a static pod')
    .requiredOption(...secretFile);
  add('daemonset', daemonSet)
    .description('print a DaemonSet for the control-plane nodes')
    .option(...secretFile)
    .option('--secret-name <name>', 'use the key `secret` of this Secret in kube-system instead');
  manifest
    .command('crds')
    .description('print the CustomResourceDefinitions for pools and BGP peers')
    .action(async () => {
      context.terminal.out((await import('../manifest/documents.ts')).definitionsYaml());
    });
  manifest
    .command('install')
    .description('print the objects of the Helm chart, for LoadBalancer Services')
    .option('--address-range <range>', 'addresses of the default pool, as FIRST-LAST or a CIDR')
    .option('-f, --values <file>', "a file with the chart's values")
    .option('-n, --namespace <name>', 'an existing namespace', 'holdfast-system')
    .action(async ({ namespace, values, addressRange }: InstallOptions) => {
      const { installationYaml, readValues } = await import('../manifest/documents.ts');
      const release = {
        namespace: matchingValue('--namespace', namespace, namespacePattern, 'a namespace name'),
        values: await readValues(values, addressRange),
      };
      context.terminal.out(installationYaml(release));
    });
};

async function workloadOf(context: Context, command: Command): Promise<Workload> {
  const options = command.opts<ManifestOptions>();
  const { image = defaultImage, httpListen = '127.0.0.1', dataDir, agentConfig } = options;
  // The flags are validated now, because a mistake would otherwise show only as a crashing pod. The
  // name `node` is a placeholder, since the pods do not use this machine's host name.
  await bootstrapRequest(context, { name: 'node', ...options });
  return {
    image: matchingValue('--image', image, imagePattern, 'an image name'),
    bootstrapFlags: bootstrapFlagsOf(command),
    secret: secretOf(options),
    agentConfig: agentConfig === undefined ? null : hostPathValue('--agent-config', agentConfig),
    hostPaths: pathsFor(dataDir === undefined ? null : hostPathValue('--data-dir', dataDir)),
    http: endpointValue('--http-listen', httpListen, DEFAULT_HTTP_PORT),
  };
}

/** The flags on the command line that belong to `holdfast bootstrap`. */
function bootstrapFlagsOf(command: Command): readonly string[] {
  return withBootstrapOptions(new Command()).options.flatMap((option) => {
    const key = option.attributeName();
    if (command.getOptionValueSource(key) !== 'cli') return [];
    const flag = `--${option.name()}`;
    if (option.isBoolean()) return [flag];
    return [command.getOptionValue(key) as string | string[]]
      .flat()
      .map((value) => `${flag}=${value}`);
  });
}

function secretOf({ secretFile, secretName }: ManifestOptions): SecretSource {
  if (secretFile !== undefined && secretName === undefined) {
    return { file: hostPathValue('--secret-file', secretFile) };
  }
  if (secretName !== undefined && secretFile === undefined) {
    return { name: matchingValue('--secret-name', secretName, secretNamePattern, 'a Secret name') };
  }
  throw new UsageError('give either --secret-file or --secret-name');
}

function hostPathValue(flag: string, text: string): string {
  if (posix.isAbsolute(text) && posix.resolve(text) !== '/') return posix.resolve(text);
  throw new UsageError(`${flag} must be an absolute path on the hosts, other than /`);
}
