/** The readers of other tools' configuration, each up to the plan that `migrate plan` prints. */
import { readFileSync } from 'node:fs';
import { parseAllDocuments } from 'yaml';
import type { Spec } from '../../src/cluster/spec/spec.ts';
import { decodeText } from '../../src/config/text.ts';
import { documentsIn } from '../../src/migration/cli/kubernetes/inspect.ts';
import { resourcePlanOf } from '../../src/migration/cli/kubernetes/resources.ts';
import { validPlan } from '../../src/migration/cli/review.ts';
import { parseHaproxy } from '../../src/migration/haproxy.ts';
import { parseKeepalived } from '../../src/migration/keepalived.ts';
import type { Include } from '../../src/migration/keepalived-syntax.ts';
import { readKubeVip } from '../../src/migration/kube-vip.ts';
import { readCilium } from '../../src/migration/kubernetes/cilium.ts';
import { readMetalLb } from '../../src/migration/kubernetes/metallb.ts';
import { parseNginx } from '../../src/migration/nginx.ts';
import type { OldTools, Plan } from '../../src/migration/plan.ts';
import { changeJson, changeText } from './mutations.ts';
import { json, operatingError, type Target } from './target.ts';
import { wordsIn } from './vocabulary.ts';

interface Reader {
  readonly name: string;
  /** In samples/. */
  readonly files: readonly string[];
  /** A glob of the reader's source, below src/migration. */
  readonly source: string;
  readonly read: (text: string) => Partial<OldTools>;
}

function sample(file: string): Buffer {
  const bytes = readFileSync(new URL(`samples/${file}`, import.meta.url));
  if (!file.endsWith('.yaml')) return bytes;
  const items = parseAllDocuments(String(bytes)).map((document): unknown => document.toJS());
  return json(items.length === 1 ? items[0] : { kind: 'List', items });
}

/** No include reads the disk. Each gives the including text again, so that includes can loop. */
function including(text: string): Include {
  return (pattern) => (pattern === 'self' ? [{ file: pattern, text }] : []);
}

/** A load balancer is migrated only together with a tool that holds its VIP. */
const keepalived = parseKeepalived(
  'vrrp_instance a {\ninterface eth0\nvirtual_router_id 9\nvirtual_ipaddress { 192.0.2.100 }\n}',
  'keepalived.conf',
  () => [],
);

const readers: readonly Reader[] = [
  {
    name: 'keepalived',
    files: ['keepalived.conf'],
    source: 'keepalived*.ts',
    read: (text) => ({ keepalived: parseKeepalived(text, 'a.conf', including(text)) }),
  },
  {
    name: 'haproxy',
    files: ['haproxy.cfg'],
    source: 'haproxy*.ts',
    read: (text) => ({ keepalived, haproxy: parseHaproxy(text, 'a.cfg', { PORT: '6443' }) }),
  },
  {
    name: 'nginx',
    files: ['nginx.conf'],
    source: 'nginx*.ts',
    read: (text) => ({ keepalived, nginx: parseNginx(text, 'a.conf', including(text)) }),
  },
  {
    name: 'kube-vip',
    files: ['kube-vip.yaml', 'kube-vip-values.yaml', 'kube-vip-legacy.yaml'],
    source: '{.,kubernetes}/kube-vip*.ts',
    read: (text) => ({ kubeVip: readKubeVip(documentsIn(text, 'a.yaml'), 'a.yaml') }),
  },
  {
    name: 'metallb',
    files: ['metallb.yaml', 'metallb-config-map.yaml'],
    source: 'kubernetes/{metallb*,helm}.ts',
    read: (text) => ({ metalLb: readMetalLb(documentsIn(text, 'a.yaml'), 'a.yaml') }),
  },
  {
    name: 'cilium',
    files: ['cilium.yaml'],
    source: 'kubernetes/{cilium,metallb-selectors}.ts',
    read: (text) => ({ cilium: readCilium(documentsIn(text, 'a.yaml'), 'a.yaml') }),
  },
];

function planOf({ read }: Reader, file: Buffer): Plan {
  const tools = { keepalived: null, haproxy: null, kubeVip: null, ...read(decodeText(file)) };
  const plan = validPlan(tools);
  const services = (tools.kubeVip ?? tools.metalLb ?? tools.cilium)?.services;
  if (plan.spec.pools !== undefined) resourcePlanOf(plan, [], services);
  return plan;
}

/** The samples' plans have frontends, pools and BGP peers, and so are good samples of a spec. */
export const migratedSpecs: readonly Spec[] = readers.flatMap((reader) =>
  reader.files.map((file) => planOf(reader, sample(file)).spec),
);

export const migrationTargets: readonly Target[] = readers.map((reader) => {
  const words = [...wordsIn(`migration/${reader.source}`), 'include self'];
  const isYaml = reader.files.some((file) => file.endsWith('.yaml'));
  const changeValue = isYaml ? [changeJson(words), changeJson(words)] : [];
  return {
    name: reader.name,
    samples: reader.files.map(sample),
    mutations: [...changeValue, changeText(words)],
    parse: (file) => planOf(reader, file).spec !== undefined,
    mayThrow: operatingError('old-tool-unreadable', 'not-yaml', 'migration-refused'),
  };
});
