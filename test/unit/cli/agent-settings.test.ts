/** The file of `bootstrap --agent-config`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseAgentSettings } from '../../../src/prepare/agent-settings.ts';

const noFlags = { interface: null, httpListen: null, port: undefined };

test('the settings get defaults and no identity, and flags override them', () => {
  const text =
    'interface: eth0\nhttp: {listen: "127.0.0.1:1", tokenFile: /token}\nlog: {format: json}';
  const flags = { ...noFlags, interface: 'eth1', httpListen: '127.0.0.1:2' };
  assert.deepEqual(parseAgentSettings(text, 'file', flags), {
    http: { listen: '127.0.0.1:2', tokenFile: '/token' },
    interface: 'eth1',
    interfaces: {},
    preemptDelaySeconds: 30,
    log: { level: 'info', format: 'json' },
  });
});

test("the chart's `agentConfig` can turn the port filter off", () => {
  const settings = parseAgentSettings('{"filterServicePorts":false}', 'file', noFlags);
  assert.equal(settings.filterServicePorts, false);
});

test('settings that the agent would refuse are refused before the host joins', () => {
  for (const [text, message] of [
    ['', /empty/],
    ['- hooks', /must be a mapping/],
    ['hooks: [', /line 1/],
    ['role: witness', /role cannot be set here/],
    ['node: {id: a, name: a}', /node cannot be set here/],
    ['hooks: {acquire: {command: [relative]}}', /absolute path/],
    ['http: {listen: "127.0.0.1:7443"}', /has the port of listen/],
  ] as const) {
    assert.throws(() => parseAgentSettings(text, 'file', noFlags), {
      code: 'config-invalid',
      message,
    });
  }
});
