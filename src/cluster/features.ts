/**
 * Lists the features that all members must understand before the cluster uses them. Each member
 * reports a *state format*: the version number of the replicated state that its release
 * understands. The table gives the format that introduced each feature, and a feature is used only
 * once every member reports at least that format. `state/command-format.ts` enforces this for
 * replicated commands. Pure.
 */

const formats = [{ format: 13, release: '0.14.0', features: ['address-ownership'] }] as const;

export type Feature = (typeof formats)[number]['features'][number];

const firstFormats = Object.fromEntries(
  formats.flatMap(({ format, features }) => features.map((feature) => [feature, format])),
) as Readonly<Record<Feature, number>>;

export function supports(format: number, feature: Feature): boolean {
  return format >= firstFormats[feature];
}

/** The first release with this format, for messages. */
export function releaseOf(format: number): string {
  return formats.find((it) => it.format >= format)?.release ?? 'a newer version';
}
