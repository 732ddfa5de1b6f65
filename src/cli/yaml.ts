/**
 * YAML in and out, in a file of its own so that only the commands that need it load the library.
 */
import { stringify } from 'yaml';

export { formatYaml, type Mistake, type ParsedYaml, parseYaml } from '../config/yaml.ts';

/**
 * Writes YAML 1.1, because Kubernetes reads that version. Strings such as `on` and `no` are then
 * quoted, so that Kubernetes does not take them for booleans.
 */
export function formatKubernetesYaml(value: unknown): string {
  return stringify(value, { version: '1.1', aliasDuplicateObjects: false });
}
