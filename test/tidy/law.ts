/**
 * The import law: what each room may import, and why the wall stands there. The name of a room
 * allows all of it, a path one file, and `type ` in front the types alone. Packages and `node:`
 * modules are named as they are imported.
 */

export interface Room {
  /** Folder or file below src/ to which the row applies; the longest match counts. */
  readonly room: string;
  readonly may: readonly string[];
  readonly why: string;
}

/** In every room: paths are text, and a room may always import itself. */
export const everywhere: readonly string[] = ['node:path', 'node:url'];

export const law: readonly Room[] = [
  {
    room: 'base',
    may: ['node:assert', 'node:perf_hooks'],
    why: 'leaves: everybody stands on them, so they stand on nothing',
  },
  { room: 'base/log.ts', may: ['pino'], why: 'the one place that knows the logging library' },
  {
    room: 'raft',
    may: ['base/assert.ts', 'type base'],
    why: 'same input, same output, so that the simulator runs millions of steps',
  },
  {
    room: 'storage',
    may: [
      'base',
      'raft/types.ts',
      'raft/message.ts',
      'type cluster',
      'proto/gen/state.ts',
      'level',
      'node:fs',
      'node:fs/promises',
      'node:os',
      'node:zlib',
    ],
    why: 'stores what it is given; what the bytes mean is decided elsewhere',
  },
  {
    room: 'config',
    may: ['base', 'type migration', 'yaml', 'zod', 'node:fs', 'node:os', 'package.json'],
    why: 'the only reader of the environment and of the local file: validated once, then frozen',
  },
  {
    room: 'cluster',
    may: ['base', 'raft', 'type bgp', 'proto/gen/state.ts', 'zod', '@bufbuild/protobuf/wire'],
    why: 'runs unchanged in the simulator, so the world comes in through the ports it declares',
  },
  {
    room: 'events',
    may: ['base'],
    why: 'tells what happened from what was written down, wherever that was read',
  },
  {
    room: 'migration',
    may: ['base', 'cluster/spec/defaults.ts', 'type cluster'],
    why: 'understands the files and messages of other tools, wherever those come from',
  },
  {
    room: 'pki',
    may: [
      'base',
      'type cluster',
      '@peculiar/x509',
      'reflect-metadata',
      'node:worker_threads',
      'node:crypto',
      'node:fs',
      'node:fs/promises',
    ],
    why: 'keys and certificates in one place that can be read in one sitting',
  },
  {
    room: 'rpc',
    may: [
      'base',
      'raft/types.ts',
      'raft/message.ts',
      'cluster',
      'pki',
      'proto/gen/raft.ts',
      'proto/gen/admin.ts',
      'proto/gen/join.ts',
      '@grpc/grpc-js',
      '@bufbuild/protobuf/wire',
      'node:tls',
      'node:net',
      'node:fs',
      'node:fs/promises',
      'node:crypto',
      'node:stream',
    ],
    why: 'the only importer of grpc: whatever comes off the wire is validated here',
  },
  { room: 'rpc/bootstrap', may: ['zod'], why: 'validates JSON replies' },
  {
    room: 'local',
    may: [
      'base',
      'config',
      'type cluster',
      'rpc/servers',
      'linux/nftables/caught-vips.ts',
      'linux/process',
      'linux/sockets/tcp-options.ts',
      'node:fs/promises',
      'node:net',
      'node:stream/consumers',
    ],
    why: 'a small program on hosts that are no members: whatever it imports costs them memory',
  },
  {
    room: 'kubernetes',
    may: [
      'base',
      'type cluster',
      'cluster/spec/pools.ts',
      'cluster/state/lan.ts',
      'cluster/state/services.ts',
      'type @kubernetes/client-node',
      '@kubernetes/client-node/dist/config.js',
      'type node:http',
      'node:https',
      'node:fs/promises',
      'node:util',
    ],
    why: 'a separate process that changes the cluster only through messages to the agent',
  },
  { room: 'bgp', may: ['base'], why: 'pure codecs and state machines; sockets are injected' },
  {
    room: 'bgp/main.ts',
    may: ['config/bgp-password.ts', 'linux/process', 'linux/sockets'],
    why: 'the composition root of the BGP process',
  },
  {
    room: 'kubernetes/setup.ts',
    may: ['config/yaml.ts'],
    why: 'a kubeconfig is read within the same limits as every other YAML file',
  },
  {
    room: 'migration/kubernetes',
    may: ['cluster/spec', 'type config'],
    why: 'translates YAML manifests into pools and BGP peers by the rules of the spec',
  },
  {
    room: 'cli/migrate/kubernetes',
    may: ['kubernetes', 'type @kubernetes/client-node'],
    why: 'inspects the cluster with the client and the allocator that the controller uses',
  },
  {
    room: 'lan',
    may: [
      'base',
      'type cluster',
      'cluster/spec/pools.ts',
      'cluster/spec/vip-address.ts',
      'cluster/state/lan.ts',
      'type vip',
      'vip/placement.ts',
      '@rgrove/parse-xml',
      'node:crypto',
      'node:dgram',
      'node:events',
      'node:http',
      'node:util',
    ],
    why: 'parses what DHCP servers and gateways send, outside the process that holds the VIP',
  },
  {
    room: 'lan/main.ts',
    may: ['linux', 'node:fs/promises'],
    why: 'the composition root of that process',
  },
  { room: 'vip', may: ['base'], why: 'usable with any owner of leadership, testable without root' },
  {
    room: 'lb',
    may: [
      'base',
      'node:net',
      'node:tls',
      'node:http',
      'node:https',
      'node:dgram',
      'http-proxy-3',
      'node:fs',
      'node:crypto',
      'node:stream',
    ],
    why: 'balances whatever it is told, in a process that knows neither raft nor the VIP',
  },
  {
    room: 'proxy-process',
    may: [
      'base',
      'lb',
      'linux/process',
      'linux/sockets',
      'node:fs',
      'node:crypto',
      'node:worker_threads',
    ],
    why: 'the composition root of the proxy processes, so that lb never imports linux',
  },
  {
    room: 'route-process',
    may: ['base', 'linux/process', 'linux/netlink/routes.ts'],
    why: 'a small process whose routes expire even if the agent hangs',
  },
  {
    room: 'lb/worker/thread.ts',
    may: ['base', 'node:worker_threads'],
    why: 'where a thread that only probes begins',
  },
  {
    room: 'linux',
    may: [
      'base',
      'type vip',
      'type lan',
      'type lb',
      'type migration',
      'type bgp',
      'koffi',
      'node:dgram',
      'node:fs',
      'node:fs/promises',
      'node:net',
      'node:util',
      'node:os',
      'node:child_process',
      'node:events',
      'node:module',
    ],
    why: 'one auditable privileged layer: all contact with the kernel',
  },
  {
    room: 'http',
    may: ['base', 'type cluster', 'prom-client', 'node:http', 'node:perf_hooks', 'node:net'],
    why: 'shows what the rooms count; the rooms expose plain counters',
  },
  {
    room: 'http/guard.ts',
    may: ['node:crypto', 'node:fs', 'node:https', 'node:tls'],
    why: 'who may read: secrets and certificates in one file, loaded where they are asked for',
  },
  {
    room: 'http/page',
    may: [
      'cluster/state/roles.ts',
      'cluster/status/counts.ts',
      'cluster/status/words.ts',
      'node:fs',
      'node:module',
    ],
    why: 'status in a browser: verdicts, words and counts are those of the command',
  },
  {
    room: 'cli',
    may: [
      'base',
      'config',
      'cluster',
      'events',
      'migration',
      'pki',
      'rpc/admin/client.ts',
      'rpc/join/client.ts',
      'type rpc',
      'type vip',
      'commander',
      'yaml',
      'node:fs',
      'node:fs/promises',
      'node:os',
      'node:net',
      'node:util',
    ],
    why: 'small, and quick to start: a command asks the agent and prints',
  },
  {
    room: 'cli/prepare',
    may: ['lan', 'storage', 'linux', 'vip', 'node:tls', 'rpc/bootstrap'],
    why: 'init and join look at this host and its wire, and make the data directory',
  },
  {
    room: 'cli/migrate',
    may: ['linux', 'vip', 'agent/vips/placement.ts', 'node:tls', 'node:https'],
    why: 'a migration looks at this host’s links, speaks to the old tool and stops it',
  },
  {
    room: 'cli/offline.ts',
    may: ['storage', 'linux', 'vip'],
    why: 'status answers with the agent down, from the kernel and the data directory',
  },
  {
    room: 'cli/events/own-record.ts',
    may: ['storage'],
    why: 'events tells what this host wrote down, with the agent down',
  },
  {
    room: 'cli/agent-connection.ts',
    may: ['linux/process/netns-lock.ts'],
    why: 'whoever has just started the agent waits for it, and nobody for one that is not there',
  },
  {
    room: 'cli/doctor',
    may: ['linux', 'vip', 'agent/vips/placement.ts'],
    why: 'doctor looks at this host itself, and places the VIPs as the agent would',
  },
  {
    room: 'cli/support',
    may: ['linux', 'node:zlib'],
    why: 'a support bundle shows the kernel and the log of this host, and packs them',
  },
  {
    room: 'cli/commands/cleanup.ts',
    may: ['linux'],
    why: 'cleanup sweeps the kernel without an agent',
  },
  {
    room: 'cli/commands/local.ts',
    may: ['local', 'rpc/servers/client.ts'],
    why: 'a host that is no member has no agent to ask: the command does it itself',
  },
  {
    room: 'cli/commands/maintain.ts',
    may: ['linux/process/attached-command.ts'],
    why: 'the work on a host is somebody else’s command',
  },
  {
    room: 'cli/commands/reset.ts',
    may: ['linux'],
    why: 'reset must know that no agent runs, and leaves nothing in the kernel',
  },
  {
    room: 'cli/commands/kubernetes.ts',
    may: ['kubernetes/account.ts', 'kubernetes/setup.ts'],
    why: 'only the command sees the administrator kubeconfig',
  },
  { room: 'cli/commands/bootstrap.ts', may: ['linux/process/exec.ts'], why: 'becomes the agent' },
  { room: 'cli/vip-name.ts', may: ['node:dns/promises'], why: 'resolves the name of a new VIP' },
  { room: 'cli/commands/agent.ts', may: ['agent.ts'], why: 'the command that runs the daemon' },
  {
    room: 'agent.ts',
    may: ['*'],
    why: 'the composition root: the one place where real parts are plugged together',
  },
  { room: 'agent', may: ['*'], why: 'parts of the composition root' },
  {
    room: 'main.ts',
    may: ['cli', 'base', 'config'],
    why: 'argv to one command, and the exit code',
  },
];

export interface Banned {
  readonly pattern: RegExp;
  /** Files and folders below src/ where it is at home. */
  readonly except: readonly string[];
  readonly why: string;
}

export const bannedInSources: readonly Banned[] = [
  {
    pattern: /\b(?:Date\.now|performance\.now|setTimeout|setInterval)\(/,
    // The Kubernetes client sets the idle timeout of its sockets.
    except: ['base/clock.ts', 'http/page/browser', 'kubernetes/client.ts'],
    why: 'time is an argument: take a Clock',
  },
  { pattern: /\bMath\.random\b/, except: [], why: 'chance is an argument: take a Prng' },
  {
    pattern: /\bprocess\.env\b/,
    except: ['config', 'linux'],
    why: 'the environment is read once, in config/env.ts',
  },
  { pattern: /\bconsole\./, except: ['cli'], why: 'log by a Logger' },
  {
    pattern: /\bprocess\.exit\(/,
    except: [
      'main.ts',
      'proxy-process/main.ts',
      'lan/main.ts',
      'route-process/main.ts',
      'kubernetes/main.ts',
      'bgp/main.ts',
    ],
    why: 'main.ts owns the exit code',
  },
  { pattern: /child_process/, except: ['linux'], why: 'programs are run by src/linux alone' },
  { pattern: /^export \* from/m, except: [], why: 'no barrel files' },
  { pattern: /^export (?:let|var) /m, except: [], why: 'no mutable exports' },
];

export const bannedEverywhere: readonly Banned[] = [
  {
    pattern: /\bas any\b|:\s*any\s*[;,)=|[\]{]|:\s*any$|<any>/m,
    except: [],
    why: 'say what it is, or unknown',
  },
  {
    pattern: /^export default /m,
    except: [],
    why: 'no default exports: one name everywhere',
  },
  { pattern: /@ts-(?:ignore|nocheck)/, except: [], why: 'the compiler is right' },
  { pattern: /\b(?:enum|namespace) \w+ \{/, except: [], why: 'erasable syntax only' },
];

/** In code and comments alike: what does not belong into a repository that others read. */
export const bannedText: readonly Banned[] = [
  { pattern: /\b(?:FIXME|TODO|XXX)\b/, except: [], why: 'do it, or leave it out' },
  { pattern: /\bissues? #?\d/i, except: [], why: 'say what is meant: trackers come and go' },
  {
    pattern: /(?:^|(?<!PKCS)[\s(])#\d+\b/m,
    except: [],
    why: 'say what is meant: trackers come and go',
  },
  { pattern: /\bshared\/|\/work\//, except: [], why: 'names a path of some machine' },
];
