/** Each finding reaches an alert, or is listed here as needing none. */
import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { parse } from 'yaml';
import { root } from '../../../packaging/bundle.ts';
import { catalog } from '../../../src/cluster/findings/catalog.ts';

/** The findings that the general alerts may not see, each with the alert that fires for it. */
const coveredBy: Readonly<Record<string, string>> = {
  'agent-stopped': 'HoldfastTargetDown',
  'agent-unresponsive': 'HoldfastTargetDown',
  'agent-excluded': 'HoldfastTargetDown',
  'vip-left-behind': 'HoldfastTargetDown',
  'certificate-expiring': 'HoldfastCertificateEnds',
  'no-spare-voter': 'HoldfastQuorumAtRisk',
  'recovery-possible': 'HoldfastAddressHeldByNobody',
  'service-no-holder': 'HoldfastServiceVipDown',
  'service-not-forwarded': 'HoldfastServiceVipDown',
  'service-pending': 'HoldfastServicePending',
  'speakers-unreachable': 'HoldfastMemberMissing',
};

const needingNone: Readonly<Record<string, string>> = {
  'host-unreadable': 'it concerns only one run of a command',
  'leader-no-reply': 'it concerns only one run of a command',
  'first-api-server': 'Kubernetes is not installed yet',
  'nothing-served': 'the set-up is not finished',
  'no-pool': 'a cluster may be connected to Kubernetes only for its health checks',
  'other-load-balancer': 'another load balancer may serve some Services for good',
  'too-few-voters': 'the operator has chosen the number of hosts',
};

interface Rule {
  readonly alert: string;
  readonly expr: string;
}

const { groups } = parse(readFileSync(join(root, 'packaging/monitoring/alerts.yaml'), 'utf8')) as {
  readonly groups: readonly { readonly rules: readonly Rule[] }[];
};
const rules = groups.flatMap((group) => group.rules);

/** The sources that the agent runs. A finding that only a command makes is in no metric. */
const agentSources = globSync('src/**/*.ts', { cwd: root })
  .filter((path) => !/(?:^|\/)cli(?:-common)?\/|-codes\.ts$/.test(path))
  .map((path) => readFileSync(join(root, path), 'utf8'))
  .join('\n');

function selects({ expr }: Rule, labels: Readonly<Record<string, string>>): boolean {
  const [, selector] = /holdfast_findings\{([^}]*)\}/.exec(expr) ?? [];
  if (selector === undefined) return false;
  return [...selector.matchAll(/(\w+)([=!])~?=?"([^"]*)"/g)].every(
    ([, label = '', sign, pattern]) =>
      new RegExp(`^(?:${pattern})$`).test(labels[label] ?? '') === (sign === '='),
  );
}

test('each finding reaches an alert, or is listed as needing none', () => {
  const unseen = Object.entries(catalog).flatMap(([code, { severity }]) => {
    const isExported = agentSources.includes(`'${code}'`);
    const isSeen = isExported && rules.some((rule) => selects(rule, { code, severity }));
    return isSeen || code in coveredBy || code in needingNone ? [] : code;
  });
  assert.deepEqual(
    unseen,
    [],
    `No alert fires for ${unseen.join(', ')}. Let the agent detect each, and do not exclude ` +
      'it in packaging/monitoring/alerts.yaml. Or list it in this file: in `coveredBy` with the ' +
      'alert that fires instead, or in `needingNone` with the reason.',
  );
});

test('the lists name only findings and alerts that exist', () => {
  for (const code of Object.keys({ ...coveredBy, ...needingNone }))
    assert.ok(code in catalog, `remove ${code} from this file, since it is no finding`);
  for (const name of Object.values(coveredBy))
    assert.ok(
      rules.some(({ alert }) => alert === name),
      `there is no alert ${name}`,
    );
});

test('a new finding of any severity reaches an alert without a change of the rules', () => {
  for (const severity of ['down', 'unknown', 'degraded', 'advice'])
    assert.equal(rules.filter((it) => selects(it, { code: 'new', severity })).length, 1, severity);
});
