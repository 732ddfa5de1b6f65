/**
 * The CustomResourceDefinitions of AddressPool and BGPPeer. `make docs` generates the schemas of
 * their `spec` fields from the schema of Holdfast's own configuration, the spec document.
 */
import { specSchemas } from './gen/schemas.ts';
import { type Kind, plurals, resourceGroup, resourceVersion } from './kinds.ts';

type Column = readonly [name: string, type: string, jsonPath: string];

export interface ResourceDefinition {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly [field: string]: unknown;
}

const text = { type: 'string' };
const integer = (description: string): object => ({
  type: 'integer',
  format: 'int64',
  description,
});

const conditions = {
  type: 'array',
  'x-kubernetes-list-type': 'map',
  'x-kubernetes-list-map-keys': ['type'],
  items: {
    type: 'object',
    required: ['type', 'status'],
    properties: {
      type: text,
      status: text,
      reason: text,
      message: text,
      observedGeneration: integer('The generation that the condition describes.'),
      lastTransitionTime: { type: 'string', format: 'date-time' },
    },
  },
};

export function resourceDefinitions(): readonly ResourceDefinition[] {
  return [
    definition(
      'AddressPool',
      'Addresses for Services of type LoadBalancer.',
      {
        used: integer('Addresses that Services use.'),
        free: integer('Addresses that are left for automatic allocation.'),
      },
      [
        ['Addresses', 'string', '.spec.addresses'],
        ['Announce', 'string', '.spec.announce'],
        ['Used', 'integer', '.status.used'],
        ['Free', 'integer', '.status.free'],
      ],
    ),
    definition(
      'BGPPeer',
      'A router to which the members announce Service VIPs.',
      {
        sessions: integer('Members that should have a session with the router.'),
        sessionsUp: integer('Sessions that are established.'),
      },
      [
        ['Address', 'string', '.spec.address'],
        ['Peer-AS', 'integer', '.spec.peerAs'],
        ['Up', 'integer', '.status.sessionsUp'],
        ['Sessions', 'integer', '.status.sessions'],
      ],
    ),
  ];
}

function definition(
  kind: Kind,
  description: string,
  counts: object,
  columns: readonly Column[],
): ResourceDefinition {
  const ready = '.status.conditions[?(@.type=="Ready")]';
  const all: readonly Column[] = [
    ...columns,
    ['Ready', 'string', `${ready}.status`],
    ['Reason', 'string', `${ready}.reason`],
    ['Age', 'date', '.metadata.creationTimestamp'],
  ];
  const openAPIV3Schema = {
    type: 'object',
    description,
    required: ['spec'],
    properties: {
      metadata: { type: 'object', properties: { name: { type: 'string', maxLength: 63 } } },
      spec: specSchemas[kind],
      status: {
        type: 'object',
        properties: {
          ...counts,
          observedGeneration: integer('The generation that the status describes.'),
          conditions,
        },
      },
    },
  };
  const version = {
    name: resourceVersion,
    served: true,
    storage: true,
    subresources: { status: {} },
    additionalPrinterColumns: all.map(([name, type, jsonPath]) => ({ name, type, jsonPath })),
    schema: { openAPIV3Schema },
  };
  const plural = plurals[kind];
  // Return a deep copy in which no object appears twice, because YAML would print a repeated object
  // as an alias.
  return JSON.parse(
    JSON.stringify({
      apiVersion: 'apiextensions.k8s.io/v1',
      kind: 'CustomResourceDefinition',
      metadata: { name: `${plural}.${resourceGroup}` },
      spec: {
        group: resourceGroup,
        scope: 'Cluster',
        names: { kind, plural, singular: kind.toLowerCase(), categories: ['holdfast'] },
        versions: [version],
      },
    }),
  ) as ResourceDefinition;
}
