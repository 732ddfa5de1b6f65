/**
 * The schema of the settings of the Helm chart and of `holdfast manifest install`. The chart's
 * values.yaml and values.schema.json are generated from it. Helm is written in Go, so each regular
 * expression here must also be valid in Go.
 */
import * as z from 'zod';
import { agentSchema } from '../../config/agent-config.ts';
import { DEFAULT_GRPC_PORT, DEFAULT_HTTP_PORT } from '../../config/endpoint.ts';
import { imageRepository } from './image.ts';

function string(pattern: RegExp, fallback: string, description: string) {
  return z.string().max(512).regex(pattern).default(fallback).describe(description);
}

function flag(fallback: boolean, description: string) {
  return z.boolean().default(fallback).describe(description);
}

function labels(description: string) {
  return z.record(z.string(), z.string()).default({}).describe(description);
}

function mapping(description: string) {
  return z.record(z.string(), z.unknown()).default({}).describe(description);
}

function tolerations(description: string) {
  return z
    .array(z.record(z.string(), z.unknown()))
    .default([{ operator: 'Exists' }])
    .describe(description);
}

function request(fallback: string, description: string) {
  return z.union([z.string(), z.number()]).default(fallback).describe(description);
}

function group<Shape extends z.ZodRawShape>(shape: Shape) {
  const object = z.strictObject(shape);
  return object.prefault({} as z.input<typeof object>);
}

const objectName = /^[a-z0-9][a-z0-9.-]*$/;
const interfaceForms = [
  /[^\s/:]{0,15}/,
  /mac:([0-9a-fA-F]{2}[:-]){5}[0-9a-fA-F]{2}/,
  /subnet:[0-9a-fA-F.:]+\/[0-9]+/,
  /route:(default|auto)/,
];
const port = z.int().min(1).max(65_535);

/**
 * The schema of the value `agentConfig`, used only for the chart's values.schema.json. `manifest
 * install` instead checks that value with the parser that the pods use.
 */
export const agentSettingsSchema = agentSchema
  .omit({ node: true, cluster: true, role: true, listen: true, advertise: true })
  .partial();

export const valuesSchema = z.strictObject({
  enabled: flag(true, 'False renders no objects, for the `condition` of an umbrella chart.'),
  wipe: flag(false, "Before an uninstall: stop all agents, and delete each node's keys and data."),
  addressRange: z
    .string()
    .max(4_096)
    .default('')
    .describe('The AddressPool `default`: FIRST-LAST or CIDRs, with commas between. Empty: none.'),
  gateway: string(
    /^[0-9a-fA-F.:/, ]*$/,
    '',
    "The router for that pool's replies, if they must not take the default route. One per family.",
  ),
  spread: flag(false, "Spread the connections of that pool's `Local` Services over their nodes."),
  rebalance: flag(true, "Even out that pool's VIPs over the nodes automatically."),
  probe: flag(true, "Test the nodes with SYN and ARP probes for that pool's VIPs."),
  egress: flag(true, "Let Services' pods connect out from that pool's VIPs."),
  image: group({
    repository: string(
      /^[\w.:/[\]-]+$/,
      imageRepository,
      'Where you pushed or imported the image.',
    ),
    tag: string(/^[\w.:@-]*$/, '', "Empty: the chart's version."),
    digest: string(/^(sha256:[0-9a-f]{64})?$/, '', 'sha256:HEX. Takes the place of the tag.'),
    pullPolicy: z
      .enum(['IfNotPresent', 'Always', 'Never'])
      .default('IfNotPresent')
      .describe('With `Always`, no pod starts while the registry is down.'),
    pullSecrets: z
      .array(z.strictObject({ name: z.string().regex(objectName) }))
      .default([])
      .describe("The pods' imagePullSecrets."),
  }),
  voters: group({
    enabled: flag(true, 'False adds only speakers, to a cluster that runs under systemd.'),
    nodeLabel: string(
      /^[\w./-]+(=[\w.-]+)?$/,
      'node-role.kubernetes.io/control-plane',
      'KEY or KEY=VALUE. Nodes with this label run voters, and never speakers.',
    ),
    tolerations: tolerations(
      'A new cluster waits until a voter runs on every node with the label.',
    ),
    updateStrategy: mapping("The DaemonSet's updateStrategy. Empty: one pod at a time."),
  }),
  speakers: group({
    enabled: flag(true, 'Run speakers on the other nodes.'),
    nodeSelector: labels('Run speakers only on nodes with these labels.'),
    tolerations: tolerations('By default, speakers run despite any taint.'),
    updateStrategy: mapping("The DaemonSet's updateStrategy. Empty: 25% of the pods at a time."),
    joinSecret: string(
      objectName,
      'holdfast-speaker',
      'The Secret with `peers`, `caHash` and `token`. Voters write the default one.',
    ),
  }),
  services: group({
    loadBalancerClass: string(/^[\w./-]+$/, 'holdfast', 'The class of the Services to serve.'),
    classOnly: flag(false, 'Leave Services without a class to another load balancer.'),
    avoidDeadNodes: flag(true, 'Keep new connections away from the pods of a dead node.'),
    markDeadPods: z
      .union([z.boolean(), z.literal('auto')])
      .default('auto')
      .describe(
        'Mark the pods of a dead node as not ready before Kubernetes does. `auto`: where Cilium runs.',
      ),
  }),
  bgp: group({
    passwordSecrets: z
      .array(z.string().regex(objectName))
      .default([])
      .describe("The Secrets in the release's namespace that BGPPeers may name."),
  }),
  metrics: group({
    enabled: flag(false, 'Serve metrics and the status page to the network, unauthenticated.'),
    address: string(/^(0\.0\.0\.0|\[::\])$/, '0.0.0.0', 'Use `[::]` on IPv6 nodes.'),
    port: port.default(DEFAULT_HTTP_PORT).describe('The readiness probe also uses it.'),
    podMonitor: flag(false, 'Create a PodMonitor for the Prometheus Operator. Implies `enabled`.'),
    prometheusRule: flag(false, 'Create a PrometheusRule with the alert rules.'),
    labels: labels('Labels by which your Prometheus selects these two objects.'),
  }),
  apiServer: group({
    host: string(/^[\w.:-]*$/, '', 'Empty: the `kubernetes` Service, which needs a service proxy.'),
    port: port.default(6443).describe('Applies only with `host`.'),
  }),
  port: port
    .default(DEFAULT_GRPC_PORT)
    .describe('The TCP port between members. A voter keeps the port with which it joined.'),
  interface: string(
    new RegExp(`^(${interfaceForms.map(({ source }) => source).join('|')})$`),
    '',
    'For VIPs: a name, mac:ADDRESS, subnet:CIDR, route:default or route:auto. Empty: by subnet.',
  ),
  dataDir: string(
    /^(\/[\w.-]+){2,}$/,
    '/var/lib/holdfast-kubernetes',
    "Each node's directory for the Raft log and the keys. It outlives the release.",
  ),
  agentConfig: mapping('Settings of agent.yaml.'),
  podLabels: labels('Additional labels of the pods.'),
  podAnnotations: labels('Additional annotations of the pods.'),
  podSecurityContext: mapping("The pods' securityContext."),
  securityContext: mapping("Merged into the containers' securityContext."),
  resources: mapping("The containers' resources, merged into `requests`. Set no CPU limit."),
  requests: group({
    cpu: request('100m', 'There are no limits, because throttling would cause failovers.'),
    memory: request(
      '160Mi',
      'Covers the anonymous memory of the leader and its controller; their RSS is higher.',
    ),
  }),
});

export type Values = z.output<typeof valuesSchema>;
