/**
 * YAML in and out, in a file of its own so that only the commands that need it load the library.
 */
import { stringify } from 'yaml';

export { type Mistake, type ParsedYaml, parseYaml } from '../config/yaml.ts';

export function formatYaml(value: unknown): string {
  return stringify(value);
}

/** Kubernetes reads YAML 1.1, in which `on` and `no` are booleans. */
export function formatKubernetesYaml(value: unknown): string {
  return stringify(value, { version: '1.1', aliasDuplicateObjects: false });
}
