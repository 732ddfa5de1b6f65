/** The body of docs/reference/findings.md: a section for each finding, which alerts link to. */
import type { Definition, Definitions } from '../../src/cluster/findings/definition.ts';
import { code } from './markdown.ts';

/** The answer to "Can it wait?", by code. */
export type Urgencies = Readonly<Record<string, string>>;

/** @throws if a code has no answer, or if an answer has no code */
export function findingReference(
  sections: Readonly<Record<string, Definitions>>,
  urgencies: Urgencies,
): string {
  const codes = Object.values(sections).flatMap((definitions) => Object.keys(definitions));
  const unanswered = codes.filter((name) => !urgencies[name]);
  const obsolete = Object.keys(urgencies).filter((name) => !codes.includes(name));
  const problems = [
    ...unanswered.map((name) => `say whether the finding ${name} can wait`),
    ...obsolete.map((name) => `remove ${name}, which is no finding`),
  ];
  if (problems.length > 0) {
    throw new Error(`update packaging/docs/findings.yaml: ${problems.join('; ')}`);
  }
  return Object.entries(sections)
    .flatMap(([heading, definitions]) => [
      `## ${heading}`,
      ...Object.entries(definitions).map(([name, it]) => entry(name, it, urgencies[name] ?? '')),
    ])
    .join('\n\n');
}

function entry(name: string, definition: Definition, urgency: string): string {
  const { severity, scope, sharedBy, meaning, remedy } = definition;
  const sharing = sharedBy === undefined ? '' : ', shared';
  return [
    `### ${code(name)}`,
    '',
    meaning,
    '',
    `- **Can it wait?** ${urgency}`,
    `- **Remedy:** ${sentence(remedy.systemd)}`,
    ...(remedy.pod === remedy.systemd ? [] : [`- **Remedy in a pod:** ${sentence(remedy.pod)}`]),
    `- Severity ${code(severity)}, scope ${code(scope)}${sharing}.`,
  ].join('\n');
}

function sentence(remedy: string): string {
  const text = remedy.replaceAll('{subject}', 'SUBJECT').replaceAll('{host}', 'HOST');
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;
}
