/** The Helm chart's objects as plain YAML, for `holdfast manifest crds` and `install`. */

import { OperatingError } from '../../base/errors.ts';
import { parseInterfaceSelector } from '../../base/interface-selector.ts';
import { isRecord } from '../../base/json.ts';
import { UsageError } from '../../cli-common/usage.ts';
import {
  MAX_POOL_RANGES,
  poolOverlaps,
  rangeProblem,
  splitRanges,
} from '../../cluster/spec/pools.ts';
import { mistakeText, readYamlFile } from '../../config/yaml.ts';
import { parseAgentSettings } from '../../prepare/agent-settings.ts';
import { resourceDefinitions } from '../../services/resources/definitions.ts';
import { formatKubernetesYaml } from '../yaml.ts';
import alertRules from './gen/alert-rules.json' with { type: 'json' };
import { installation } from './installation.ts';
import { type Release, render } from './template.ts';
import { type Values, valuesSchema } from './values.ts';

export function definitionsYaml(): string {
  return resourceDefinitions().map(formatKubernetesYaml).join('---\n');
}

export function installationYaml(release: Release): string {
  const files = render(Object.values(installation(alertRules)), release) as readonly object[][];
  return files.flat().map(formatKubernetesYaml).join('---\n');
}

export interface ValuesFile {
  /** The file's values, completed with the defaults. */
  readonly values: Values;
  readonly hasRepository: boolean;
  /** The file as it is written, in which a blank value is null. Undefined without a file. */
  readonly document: unknown;
}

export async function readValuesFile(file?: string): Promise<ValuesFile> {
  const document = file === undefined ? undefined : await readDocument(file);
  const values = checkedValues(document === undefined ? {} : document, `${file}`);
  const { image } = withoutBlanks(document ?? {}) as Partial<Values>;
  return { values, hasRepository: image?.repository !== undefined, document };
}

/** The values of an optional file, with the defaults. `addressRange` takes precedence. */
export async function readValues(file?: string, addressRange?: string): Promise<Values> {
  const { values } = await readValuesFile(file);
  return addressRange === undefined
    ? values
    : checkedValues({ ...values, addressRange }, '--address-range');
}

async function readDocument(file: string): Promise<unknown> {
  const parsed = await readYamlFile(file).catch((error: Error) => {
    throw new UsageError(`cannot read ${file}: ${error.message}`);
  });
  if (parsed.ok) return parsed.value;
  if (parsed.mistakes[0]?.isEmpty) return {};
  throw new UsageError(`${file}: ${parsed.mistakes.map(mistakeText).join('; ')}`);
}

/** As with Helm, a known key that is left blank has its default. */
function withoutBlanks(node: unknown, defaults: unknown = valuesSchema.parse({})): unknown {
  if (!isRecord(node) || !isRecord(defaults)) return node;
  return Object.fromEntries(
    Object.entries(node)
      .filter(([key, child]) => child !== null || !Object.hasOwn(defaults, key))
      .map(([key, child]) => [key, withoutBlanks(child, defaults[key] ?? null)]),
  );
}

/** @throws UsageError that names `source` and each mistake */
export function checkedValues(document: unknown, source: string): Values {
  const { data, error } = valuesSchema.safeParse(withoutBlanks(document));
  const mistakes =
    data === undefined
      ? error.issues.map(({ path, message }) =>
          path.length === 0 ? message : `${path.join('.')}: ${message}`,
        )
      : [...rangeMistakes(data), ...agentMistakes(data)];
  if (data !== undefined && mistakes.length === 0) return data;
  throw new UsageError(`${source}: ${mistakes.join('; ')}`);
}

/** The mistakes in `addressRange` for which the controller would refuse the pool. */
function rangeMistakes({ addressRange }: Values): readonly string[] {
  const addresses = splitRanges(addressRange);
  if (addresses.length > MAX_POOL_RANGES)
    return [`addressRange: has over ${MAX_POOL_RANGES} ranges`];
  if (poolOverlaps([{ addresses }]).length > 0) return ['addressRange: its ranges overlap'];
  return addresses.flatMap((range) => {
    const problem = rangeProblem(range);
    return problem === null ? [] : `addressRange: ${range} ${problem}`;
  });
}

/** The mistakes in the agent's settings for which the pods would refuse to start. */
function agentMistakes({ agentConfig, interface: link, metrics, port }: Values): readonly string[] {
  if (port === metrics.port) return ['port: must differ from metrics.port'];
  const selector = link === '' ? null : parseInterfaceSelector(link);
  if (selector !== null && 'problem' in selector) return [`interface: ${selector.problem}`];
  const host = metrics.enabled || metrics.podMonitor ? metrics.address : '127.0.0.1';
  const flags = { interface: null, httpListen: `${host}:${metrics.port}`, port };
  try {
    parseAgentSettings(JSON.stringify(agentConfig), 'agentConfig', flags);
    return [];
  } catch (error) {
    if (error instanceof OperatingError) return [error.message];
    throw error;
  }
}
