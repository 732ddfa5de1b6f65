/** The schema of the spec document (`apply -f`). Checks between fields are in contradictions.ts. */

import * as z from 'zod';
import { hostHeaderPattern, isHostName } from '../../base/host-name.ts';
import { formatInterfaceSelector, parseInterfaceSelector } from '../../base/interface-selector.ts';
import { addressWithin, canonicalIp } from '../../base/ip.ts';
import { formatSubnet, parseSubnet } from '../../base/subnet.ts';
import {
  defaultHealthCheck,
  MAX_ALLOWED_SOURCES,
  MAX_FRONTENDS,
  MAX_STATIC_BACKENDS,
  MAX_VIPS,
} from './defaults.ts';
import { clientIdPattern, clientIdRule } from './dhcp.ts';
import { parseDuration } from './duration.ts';
import { defaultMemberRepair } from './member-repair.ts';
import { gatewayProblem } from './pool-gateway.ts';
import {
  MAX_POOL_INTERFACES,
  MAX_POOL_NAMESPACES,
  MAX_POOL_RANGES,
  MAX_POOLS,
  rangeProblem,
} from './pools.ts';
import { announcementFields, poolAnnouncementFields, routingSchema } from './routing-document.ts';
import { show } from './schema-issues.ts';
import { checkedBy, matching, parsed } from './schema-strings.ts';
import { selectionFields } from './selection-schema.ts';
import { quorumLossPolicies, sharedRoles } from './spec.ts';

export const apiVersion = 'holdfast/v1';

const port = z.int().min(1).max(65535);
export const addressSchema = hostSchema('an IP address', () => false);
const backendHost = hostSchema('an IP address or DNS name', isHostName);

function hostSchema(expected: string, isName: (text: string) => boolean) {
  return z.string().transform((text, context) => {
    const host = isName(text) ? text : canonicalIp(text);
    if (host !== null) return host;
    const inner = addressWithin(text);
    const hint = inner === null ? '' : `: write ${inner}`;
    context.addIssue({ code: 'custom', message: `must be ${expected} (is ${show(text)})${hint}` });
    return z.NEVER;
  });
}

const duration = parsed('a duration of 10ms to 1h like 500ms or 1s', (text) => {
  const ms = parseDuration(text);
  return ms !== null && ms >= 10 && ms <= 3_600_000 ? ms : null;
});
/** Names appear in paths, metrics and flags, so they must need no quoting. */
const name = matching(
  /^[a-zA-Z0-9]([a-zA-Z0-9._-]{0,62})$/,
  'be 1 to 63 letters, digits, dots, dashes',
);
const selector = z.string().transform((text, context) => {
  const result = parseInterfaceSelector(text);
  if ('selector' in result) return formatInterfaceSelector(result.selector);
  context.addIssue({ code: 'custom', message: `${result.problem} (is ${show(text)})` });
  return z.NEVER;
});

const clientId = matching(clientIdPattern, `be ${clientIdRule}`);

const MAX_VIP_SERVICES = 32;
const serviceKey = matching(
  /^[a-z0-9][a-z0-9-]{0,62}\/[a-z0-9][a-z0-9-]{0,62}$/,
  'name a Service as NAMESPACE/NAME',
);

export const vipSchema = z.strictObject({
  address: addressSchema,
  interface: selector.optional(),
  onConflict: z.enum(['defend', 'yield']).default('defend'),
  dhcp: z.strictObject({ clientId }).exactOptional(),
  dnsName: z.string().refine(isHostName, { error: 'must be a DNS name' }).exactOptional(),
  services: z.array(serviceKey).max(MAX_VIP_SERVICES).default([]),
  ...announcementFields,
});

const staticBackendSchema = z.strictObject({
  address: backendHost,
  port,
  weight: z.int().min(1).max(256).default(1),
  draining: z.boolean().default(false),
  backup: z.boolean().default(false),
  mode: z.enum(['masquerade', 'direct', 'tunnel']).default('masquerade'),
});

const file = matching(/^\//, 'be an absolute path');
const serverName = matching(/^[a-zA-Z0-9]([a-zA-Z0-9.-]{0,252})$/, 'be a host name');
/** Certificate verification: against a CA file, the system's trust store, or explicitly none. */
const trustFields = {
  caFile: file.optional(),
  trust: z.enum(['system', 'none']).optional(),
  serverName: serverName.optional(),
};

const healthCheckSchema = z.strictObject({
  type: z.enum(['tcp', 'http', 'https', 'none']).optional(),
  port: port.optional(),
  proxyProtocol: z.boolean().optional(),
  host: matching(hostHeaderPattern, 'be a host name with an optional port').optional(),
  path: matching(/^\/[\x21-\x7e]{0,255}$/, 'begin with / and contain no space').optional(),
  interval: duration.default(defaultHealthCheck.intervalMs),
  timeout: duration.default(defaultHealthCheck.timeoutMs),
  rise: z.int().min(1).max(100).default(defaultHealthCheck.rise),
  fall: z.int().min(1).max(100).default(defaultHealthCheck.fall),
  expectStatus: z.int().min(100).max(599).optional(),
  ...trustFields,
  certFile: file.optional(),
  keyFile: file.optional(),
  tokenFile: file.optional(),
});

const httpSchema = z.strictObject({
  tls: z.strictObject({ certFile: file, keyFile: file }).optional(),
  backendTls: z.strictObject(trustFields).optional(),
  terminateKubernetesApi: z.boolean().default(false),
});

const source = parsed('an IP address or a CIDR like 10.0.0.0/24', (text) => {
  const subnet = parseSubnet(text);
  return subnet && formatSubnet(subnet);
});

export const frontendSchema = z.strictObject({
  name,
  vip: addressSchema,
  port,
  protocol: z.enum(['tcp', 'udp']).default('tcp'),
  dataPath: z.enum(['auto', 'relay', 'nftables', 'ipvs', 'proxy', 'http', 'none']).default('auto'),
  scheduler: z
    .enum(['round-robin', 'weighted', 'least-connections', 'source-hash'])
    .default('round-robin'),
  prefer: z.enum(['any', 'local']).default('any'),
  proxyProtocol: z.enum(['v1', 'v2']).optional(),
  allowedSources: z.array(source).min(1).max(MAX_ALLOWED_SOURCES).optional(),
  backends: z
    .strictObject({
      members: z.strictObject({ port }).optional(),
      drainedMembers: z.array(name).max(MAX_STATIC_BACKENDS).default([]),
      static: z.array(staticBackendSchema).max(MAX_STATIC_BACKENDS).default([]),
      allBackups: z.boolean().default(false),
    })
    .prefault({}),
  healthCheck: healthCheckSchema.prefault({}),
  http: httpSchema.optional(),
});

const range = checkedBy(rangeProblem);
const gateway = checkedBy(gatewayProblem);
const namespaceName = matching(
  /^[a-z0-9][a-z0-9-]{0,62}$/,
  'be the name of a Kubernetes namespace',
);

const poolSchema = z.strictObject({
  name,
  addresses: z.array(range).max(MAX_POOL_RANGES).default([]),
  namespaces: z.array(namespaceName).max(MAX_POOL_NAMESPACES).default([]),
  interface: selector.optional(),
  interfaces: z.array(selector).max(MAX_POOL_INTERFACES).optional(),
  gateway: z.array(gateway).max(2).optional(),
  autoAssign: z.boolean().default(true),
  dhcp: z.boolean().default(false),
  upnp: z.boolean().default(false),
  onQuorumLoss: z.enum(quorumLossPolicies).optional(),
  spread: z.boolean().default(false),
  probe: z.boolean().default(true),
  rebalance: z.boolean().default(true),
  egress: z.boolean().default(true),
  shared: z.enum(sharedRoles).optional(),
  ...selectionFields,
  ...poolAnnouncementFields,
});

export const timingSchema = z.union([
  z.enum(['auto', 'lan', 'balanced', 'wan']),
  z.strictObject({ heartbeat: duration, promise: duration, jitter: duration }),
]);

const memberRepairSchema = z.strictObject({
  enabled: z.boolean().default(true),
  delay: duration
    .refine((ms) => ms >= 1_000, { error: 'must be at least 1s' })
    .default(defaultMemberRepair.delayMs),
});

export const documentSchema = z.strictObject({
  apiVersion: z.literal(apiVersion),
  kind: z.literal('Cluster'),
  metadata: z
    .strictObject({ name: name.optional(), revision: z.int().min(0).optional() })
    .prefault({}),
  spec: z.strictObject({
    timing: timingSchema.default('auto'),
    vips: z.array(vipSchema).max(MAX_VIPS),
    frontends: z.array(frontendSchema).max(MAX_FRONTENDS).default([]),
    pools: z.array(poolSchema).max(MAX_POOLS).default([]),
    memberRepair: memberRepairSchema.prefault({}),
    ...routingSchema.shape,
  }),
});

export type Draft = z.output<typeof documentSchema>['spec'];
export type FrontendDraft = Draft['frontends'][number];
export type PoolDraft = Draft['pools'][number];
