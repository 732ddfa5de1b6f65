/**
 * `agent.yaml`, a node's local configuration: its identity and host-specific settings. It is read
 * and validated once, then frozen. Cluster-wide settings belong in the spec.
 */
import * as z from 'zod';
import { OperatingError } from '../base/errors.ts';
import { formatInterfaceSelector, parseInterfaceSelector } from '../base/interface-selector.ts';
import { canonicalIp, isLoopback } from '../base/ip.ts';
import {
  DEFAULT_GRPC_PORT,
  DEFAULT_HTTP_PORT,
  defaultHttpListen,
  defaultListen,
  formatEndpoint,
  parseEndpoint,
} from './endpoint.ts';
import { hooksSchema } from './hooks-config.ts';
import { namePattern, nameRule } from './names.ts';

export const apiVersion = 'holdfast/v1';
/**
 * How long a preferred host must be eligible before it gets the leadership, by default. A host that
 * keeps crashing does not stay up this long, and so does not get the VIP.
 */
export const DEFAULT_PREEMPT_DELAY_SECONDS = 30;
const text = (rule: RegExp, words: string) => z.string().regex(rule, { error: `must be ${words}` });
const id = text(/^[a-zA-Z0-9-]{1,64}$/, 'an id that init or join wrote');
const name = text(namePattern, nameRule);
const interfaceName = z.string().transform((value, context) => {
  const parsed = parseInterfaceSelector(value);
  if ('selector' in parsed) return formatInterfaceSelector(parsed.selector);
  context.addIssue({ code: 'custom', message: parsed.problem, input: value });
  return z.NEVER;
});

function endpoint(defaultPort: number) {
  return z.string().transform((value, context) => {
    const parsed = parseEndpoint(value, defaultPort);
    if (parsed !== null) return formatEndpoint(parsed);
    context.addIssue({ code: 'custom', message: 'must be HOST:PORT', input: value });
    return z.NEVER;
  });
}

/**
 * A file's path must be absolute, because a relative one would depend on the agent's working
 * directory.
 */
const file = text(/^\/[^\0]{1,4095}$/, 'an absolute file path');

const http = z
  .strictObject({
    /** `host:port` of the status page, livez, readyz and metrics. */
    listen: endpoint(DEFAULT_HTTP_PORT).default(defaultHttpListen),
    /** PEM files. Clients with a certificate signed by `clientCa` get read access. */
    tls: z.strictObject({ certificate: file, key: file, clientCa: file.optional() }).optional(),
    /** Clients that present the token in this file get read access. */
    tokenFile: file.optional(),
  })
  .prefault({});

export const agentSchema = z.strictObject({
  apiVersion: z.literal(apiVersion),
  kind: z.literal('Agent'),
  node: z.strictObject({ id, name }),
  cluster: z.strictObject({ id, name }),
  role: z.enum(['voter', 'witness', 'speaker']).default('voter'),
  /** `host:port` on which members and joiners are served. */
  listen: endpoint(DEFAULT_GRPC_PORT).default(defaultListen),
  /** `host:port` at which the peers reach this node. */
  advertise: endpoint(DEFAULT_GRPC_PORT),
  http,
  /**
   * This host's interface for every VIP that `interfaces` does not name. If null, the VIP's subnet
   * decides.
   */
  interface: interfaceName.nullable().default(null),
  /** This host's interface for a VIP, by its canonical address. */
  interfaces: z.record(z.string(), interfaceName).default({}),
  /** How long a preferred host must be eligible before this node transfers leadership to it. */
  preemptDelaySeconds: z
    .int({ error: 'must be a whole number of seconds' })
    .min(1, { error: 'must be at least 1' })
    .max(3600, { error: 'must be at most 3600' })
    .default(DEFAULT_PREEMPT_DELAY_SECONDS),
  /** The ARP packets per second that this host's switch ports allow. */
  arpRateLimit: z
    .int({ error: 'must be a whole number of packets per second' })
    .min(10, { error: 'must be at least 10' })
    .max(10_000, { error: 'must be at most 10000' })
    .optional(),
  /** False lets packets reach the ports of a Service VIP that none of its Services lists. */
  filterServicePorts: z.boolean().optional(),
  hooks: hooksSchema.optional(),
  log: z
    .strictObject({
      level: z.enum(['debug', 'info', 'warn', 'error']).default('info'),
      format: z.enum(['text', 'json']).default('text'),
    })
    .prefault({}),
});

export type AgentConfig = Readonly<Omit<z.output<typeof agentSchema>, 'apiVersion' | 'kind'>>;

/**
 * @param document the parsed YAML of the file at `path`
 * @throws OperatingError `config-invalid` with `facts.problems`, one line each
 */
export function parseAgentConfig(document: unknown, path: string): AgentConfig {
  const parsed = agentSchema.safeParse(document, { reportInput: true });
  const problems = parsed.success
    ? contradictions(parsed.data)
    : parsed.error.issues.flatMap(explain);
  if (!parsed.success || problems.length > 0) throw invalid(path, problems);
  const interfaces = Object.fromEntries(
    Object.entries(parsed.data.interfaces).map(([vip, link]) => [canonicalIp(vip) ?? vip, link]),
  );
  const { apiVersion: _version, kind: _kind, ...config } = parsed.data;
  return deepFreeze({ ...config, interfaces });
}

/** The document that {@link parseAgentConfig} reads as `config`. */
export function agentDocument(config: AgentConfig): Readonly<Record<string, unknown>> {
  const { interface: link, interfaces, preemptDelaySeconds, ...rest } = config;
  return {
    apiVersion,
    kind: 'Agent',
    ...rest,
    ...(link === null ? {} : { interface: link }),
    ...(Object.keys(interfaces).length === 0 ? {} : { interfaces }),
    ...(preemptDelaySeconds === DEFAULT_PREEMPT_DELAY_SECONDS ? {} : { preemptDelaySeconds }),
  };
}

/** Conflicts between fields. Each problem names both fields. */
function contradictions(config: z.output<typeof agentSchema>): string[] {
  const problems: string[] = [];
  const seen = new Map<string, string>();
  for (const vip of Object.keys(config.interfaces)) {
    const canonical = canonicalIp(vip);
    if (canonical === null) problems.push(`interfaces.${vip}: must be named by an IP address`);
    const before = canonical === null ? undefined : seen.get(canonical);
    if (before !== undefined) problems.push(`interfaces.${vip}: repeats interfaces.${before}`);
    if (canonical !== null) seen.set(canonical, vip);
  }
  const grpc = parseEndpoint(config.listen, DEFAULT_GRPC_PORT);
  const http = parseEndpoint(config.http.listen, DEFAULT_HTTP_PORT);
  if (grpc?.port === http?.port) {
    problems.push(`http.listen: has the port of listen (both are ${grpc?.port})`);
  }
  const isOpen = http !== null && !isLoopback(http.host);
  if (isOpen && config.http.tokenFile !== undefined && config.http.tls === undefined) {
    const way = `its way to ${config.http.listen}`;
    problems.push(`http.tokenFile: needs http.tls, or the token is unencrypted on ${way}`);
  }
  if (config.role === 'witness' && config.interface !== null) {
    problems.push('interface: contradicts role: witness, which never holds a VIP');
  }
  if (config.role === 'witness' && Object.keys(config.interfaces).length > 0) {
    problems.push('interfaces: contradicts role: witness, which never holds a VIP');
  }
  return problems;
}

function invalid(path: string, problems: readonly string[]): OperatingError {
  const more = problems.length > 1 ? ` (and ${problems.length - 1} more)` : '';
  return new OperatingError({
    code: 'config-invalid',
    message: `${path} is not valid: ${problems[0]}${more}`,
    hint: 'correct it and start the agent again',
    facts: { path, problems },
  });
}

function explain(issue: z.core.$ZodIssue): string[] {
  const at = issue.path.length === 0 ? 'the document' : issue.path.join('.');
  const missing = 'input' in issue && issue.input === undefined;
  switch (issue.code) {
    case 'unrecognized_keys':
      return issue.keys.map((key) => `${[...issue.path, key].join('.')}: unknown key`);
    case 'invalid_type':
      if (missing) return [`${at}: is missing`];
      return [`${at}: must be ${kindWord(issue.expected)}${quotesHint(issue)}`];
    case 'invalid_value':
      return [
        missing
          ? `${at}: is missing`
          : `${at}: must be ${issue.values.join(' or ')}${is(issue.input)}`,
      ];
    default:
      return [`${at}: ${issue.message}${is(issue.input)}`];
  }
}

/**
 * Advice to add or remove quotes, for a value of the wrong type. YAML reads `"5"` as a string, but
 * a bare `5` as a number and a bare `true` as a boolean.
 */
function quotesHint({ expected, input }: z.core.$ZodIssueInvalidType): string {
  const isBare = typeof input === 'number' || typeof input === 'boolean';
  if (expected === 'string' && isBare) return ': write it in quotes';
  const isQuotedNumber = typeof input === 'string' && /^\d+$/.test(input);
  return expected === 'number' && isQuotedNumber ? ': leave out the quotes' : '';
}

function kindWord(expected: string): string {
  if (expected === 'array') return 'a list';
  return expected === 'object' || expected === 'record' ? 'a mapping' : `a ${expected}`;
}

function is(input: unknown): string {
  return typeof input === 'string' || typeof input === 'number' ? ` (is ${input})` : '';
}

function deepFreeze<T extends object>(value: T): T {
  for (const inner of Object.values(value)) {
    if (typeof inner === 'object' && inner !== null) deepFreeze(inner);
  }
  return Object.freeze(value);
}
