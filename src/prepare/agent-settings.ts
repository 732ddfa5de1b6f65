/** `bootstrap --agent-config`: the parts of `agent.yaml` that are known before the host joins. */

import { OperatingError } from '../base/errors.ts';
import { isRecord } from '../base/json.ts';
import {
  type AgentConfig,
  apiVersion,
  DEFAULT_PREEMPT_DELAY_SECONDS,
  parseAgentConfig,
} from '../config/agent-config.ts';
import { DEFAULT_GRPC_PORT, defaultHttpListen } from '../config/endpoint.ts';
import { mistakeText, parseYaml } from '../config/yaml.ts';

/**
 * The fields of `agent.yaml` that `--agent-config` may set. All other fields are filled in from the
 * cluster and the host.
 */
export const settingFields = [
  'http',
  'interface',
  'interfaces',
  'preemptDelaySeconds',
  'arpRateLimit',
  'filterServicePorts',
  'hooks',
  'log',
] as const;

export type AgentSettings = Pick<AgentConfig, (typeof settingFields)[number]>;

/** The flags that override the file. */
export interface SettingFlags {
  readonly interface: string | null;
  readonly httpListen: string | null;
  /** The port on which members connect to each other. */
  readonly port: number | undefined;
}

/** @throws OperatingError `config-invalid` */
export function parseAgentSettings(text: string, path: string, flags: SettingFlags): AgentSettings {
  const parsed = parseYaml(text);
  if (!parsed.ok) throw invalid(path, parsed.mistakes.map(mistakeText)[0] ?? 'it is malformed');
  const given = parsed.value;
  if (!isRecord(given)) throw invalid(path, 'it must be a mapping');
  const allowed: readonly string[] = ['apiVersion', 'kind', ...settingFields];
  const refused = Object.keys(given).find((key) => !allowed.includes(key));
  if (refused !== undefined) {
    throw invalid(path, `${refused} cannot be set here, only ${settingFields.join(', ')}`);
  }
  const { http = {} } = given;
  // The agent's own validation accepts only a whole `agent.yaml`. To check the given settings with
  // it, the missing fields are filled with placeholders.
  const document = {
    apiVersion,
    kind: 'Agent',
    node: { id: 'pending', name: 'pending' },
    cluster: { id: 'pending', name: 'pending' },
    listen: `[::]:${flags.port ?? DEFAULT_GRPC_PORT}`,
    advertise: 'pending',
    ...given,
    ...(flags.interface !== null && { interface: flags.interface }),
    ...(flags.httpListen !== null &&
      isRecord(http) && { http: { ...http, listen: flags.httpListen } }),
  };
  const { node, cluster, role, listen, advertise, ...settings } = parseAgentConfig(document, path);
  return settings;
}

function invalid(path: string, problem: string): OperatingError {
  return new OperatingError({
    code: 'config-invalid',
    message: `${path} is not valid: ${problem}`,
    hint: 'correct it and run the command again',
  });
}

/** The settings of a new agent.yaml: the defaults, and what the flags change in them. */
export function initialSettings(flags: Omit<SettingFlags, 'port'>): AgentSettings {
  return {
    http: { listen: flags.httpListen ?? defaultHttpListen },
    interface: flags.interface,
    interfaces: {},
    preemptDelaySeconds: DEFAULT_PREEMPT_DELAY_SECONDS,
    log: { level: 'info', format: 'text' },
  };
}
