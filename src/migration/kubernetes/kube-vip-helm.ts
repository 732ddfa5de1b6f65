/**
 * Finds the Helm values of kube-vip and its cloud provider. They may be a plain values file, a
 * subchart's section in such a file, or part of a Flux HelmRelease or a k3s HelmChart.
 */
import { chartOf, type HelmValues, releaseValues } from './helm.ts';
import { containersOf, Field, kindOf, objectName } from './manifest.ts';

/**
 * kube-vip's Helm values in `object`, or null if `object` does not configure kube-vip. If `objects`
 * has a HelmChartConfig for it, those values are included.
 */
export function helmValuesOf(object: Field, objects: readonly Field[]): HelmValues | null {
  const plain = [object, object.at('kube-vip')].find(configuresKubeVip);
  if (plain !== undefined) return { layers: [plain], references: [] };
  const spec = object.at('spec');
  const isNamed = /(?:^|\/)kube-vip(?:-v?\d[^/]*)?$/.test(chartOf(object));
  if (kindOf(object) === 'HelmChartConfig' || !(isNamed || mayConfigureKubeVip(spec))) return null;
  const values = releaseValues(object, objects);
  return isNamed || values.layers.some(configuresKubeVip) ? values : null;
}

/** The pools of kube-vip's cloud provider: its ConfigMap, or the Helm values that create one. */
export function providerConfigMapIn(objects: readonly Field[]): Field | undefined {
  const layers = objects.flatMap((object) => {
    if (/(?:^|\/)kube-vip-cloud-provider(?:-v?\d[^/]*)?$/.test(chartOf(object)))
      return releaseValues(object, objects).layers;
    return kindOf(object) === '' ? [object, object.at('kube-vip-cloud-provider')] : [];
  });
  const names = [
    ...layers.map((values) => values.at('configMapName').text),
    providerVariable(providerContainerIn(objects), 'KUBEVIP_CONFIG_MAP'),
  ];
  const name = names.findLast((each) => each !== '') ?? 'kubevip';
  const written = objects.find((each) => kindOf(each) === 'ConfigMap' && objectName(each) === name);
  const entries = layers.flatMap((values) => [
    ...values.at('cm', 'data').entries.map((each) => [each.key, each] as const),
    // If the values come from `set` in a HelmChart, the entries are not nested under `cm.data`.
    // They are directly under `cm`, with keys of the form `data.KEY`.
    ...values
      .at('cm')
      .entries.filter(({ key }) => key.startsWith('data.'))
      .map(({ key, value, file, line }) => {
        const inner = key.slice('data.'.length);
        return [inner, new Field(value, file, () => line, [inner])] as const;
      }),
  ]);
  const first = entries[0]?.[1];
  if (written !== undefined || first === undefined) return written;
  return new Field({ data: Object.fromEntries(entries) }, first.file, () => first.line);
}

export function providerContainerIn(objects: readonly Field[]): Field | undefined {
  return objects
    .flatMap(containersOf)
    .find((each) => each.at('image').text.includes('kube-vip-cloud-provider'));
}

/** The value of an environment variable of the cloud provider. Empty if it is not set. */
export function providerVariable(container: Field | undefined, name: string): string {
  const found = container?.at('env').items.find((each) => each.at('name').text === name);
  return found?.at('value').text ?? '';
}

function configuresKubeVip(values: Field): boolean {
  return (
    values.at('config', 'address').isSet || hasVariables(values.at('env')) || isEarlyChart(values)
  );
}

/** Up to version 0.4.0, the chart took kube-vip's variables under `config`, and had no `env`. */
export function isEarlyChart(values: Field): boolean {
  return hasVariables(values.at('config')) && !values.at('env').isSet;
}

function hasVariables({ entries }: Field): boolean {
  return entries.some(({ key }) => /^(?:vip|cp|svc|lb|bgp)_/.test(key));
}

/**
 * Whether the spec of a release may hold kube-vip's values. `valuesContent` is only searched, not
 * parsed, so that invalid YAML in an unrelated chart does not stop the migration.
 */
function mayConfigureKubeVip(spec: Field): boolean {
  return (
    configuresKubeVip(spec.at('values')) ||
    /\b(?:vip|cp|svc|lb|bgp)_/.test(spec.at('valuesContent').text)
  );
}
