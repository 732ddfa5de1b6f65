/** Each alert leads to a finding, and each finding says whether it can wait. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { parse } from 'yaml';
import { findingReference, type Urgencies } from '../../../packaging/docs/findings.ts';
import { catalog } from '../../../src/cluster/findings/catalog.ts';
import { readAlerts } from '../../lab/harness/prometheus.ts';

test('the generator rejects a finding without an answer, and an answer without a finding', () => {
  const sections = { Backends: { 'backend-down': catalog['backend-down'] } };
  assert.throws(
    () => findingReference(sections, { gone: 'Yes.' }),
    /findings\.yaml: say whether the finding backend-down can wait; remove gone,/,
  );
});

test('each answer begins with the decision', () => {
  const file = new URL('../../../packaging/docs/findings.yaml', import.meta.url);
  const urgencies = parse(readFileSync(file, 'utf8')) as Urgencies;
  for (const [code, answer] of Object.entries(urgencies)) {
    assert.match(answer, /^(?:Yes|No|Only if)\b/, code);
  }
});

test('each alert links to the heading of a finding', () => {
  const links = [...Object.keys(catalog), '{{ $labels.code }}'].map(
    (anchor) => `docs/reference/findings.md#${anchor}`,
  );
  for (const { alert, annotations } of readAlerts()) {
    assert.ok(links.includes(annotations.manual ?? ''), `${alert} has no \`manual\` annotation`);
  }
});
