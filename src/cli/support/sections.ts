/** Joins the output of several queries into one text with headings. */
import { describeError } from '../../base/errors.ts';
import { runTool } from '../../linux/process/tool.ts';

export type Question = readonly [heading: string, ask: () => Promise<string> | string];

/**
 * The most bytes of one command's output. A control-plane host may have thousands of routes and
 * chains.
 */
const MAX_ANSWER = 512 * 1024;

/** @throws the first failure, if all queries fail */
export async function sections(questions: readonly Question[]): Promise<string> {
  const texts: string[] = [];
  const failures: unknown[] = [];
  for (const [heading, ask] of questions) {
    try {
      texts.push(`# ${heading}\n${(await ask()).trimEnd() || 'nothing'}\n`);
    } catch (error) {
      failures.push(error);
      texts.push(`# ${heading}\nunavailable: ${describeError(error)}\n`);
    }
  }
  if (failures.length === questions.length) throw failures[0];
  return texts.join('\n');
}

/** A program's output, with its command line as the heading. */
export function command(...argv: readonly [string, ...string[]]): Question {
  const [program, ...args] = argv;
  return [argv.join(' '), () => runTool(program, args, { maxBytes: MAX_ANSWER })];
}
