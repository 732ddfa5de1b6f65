/** Reads the values of a Flux HelmRelease or a k3s HelmChart. Pure. */
import { Field, kindOf, objectName } from './manifest.ts';

export interface HelmValues {
  /** The sets of values. Later ones override earlier ones. */
  readonly layers: readonly Field[];
  /** Fields that name values in other objects, which are not read. */
  readonly references: readonly Field[];
}

export function chartOf(release: Field): string {
  const chart = release.at('spec', 'chart');
  return (
    chart.text || chart.at('spec', 'chart').text || release.at('spec', 'chartRef', 'name').text
  );
}

/** The values of the release `object`, with those of its HelmChartConfig if `objects` has one. */
export function releaseValues(object: Field, objects: readonly Field[]): HelmValues {
  const overrides = objects.filter(
    (each) => kindOf(each) === 'HelmChartConfig' && objectName(each) === objectName(object),
  );
  const specs = [object, ...overrides].map((each) => each.at('spec'));
  const layers = [
    ...specs.flatMap((each) => [each.at('valuesContent').embedded('kubectl'), each.at('values')]),
    ...object.at('spec', 'set').entries.map(nested),
  ].filter(({ isSet }) => isSet);
  const references = specs.flatMap((each) => [each.at('valuesFrom'), each.at('valuesSecrets')]);
  return { layers, references };
}

/** Turns a dotted key, as in `env.cp_enable: true`, into nested values, as `helm --set` does. */
function nested({ key, value, file, line }: Field): Field {
  const [, outer = key, inner] = /^([^.[]+)[.[](.*)$/s.exec(key) ?? [];
  const values = { [outer]: inner === undefined ? value : { [inner]: value } };
  return new Field(values, file, () => line);
}
