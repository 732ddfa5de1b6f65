/**
 * `holdfast support-bundle`: archives this host's diagnostics, without secrets. It works with or
 * without an agent, and collects what the user's privileges allow.
 */
import { hostname } from 'node:os';
import { resolve } from 'node:path';
import { type OutputOptions, print, type Register, withOutput } from '../../cli-common/context.ts';
import type { Gathered } from '../support/bundle.ts';

export const registerSupportBundle: Register = (program, context) => {
  withOutput(
    program
      .command('support-bundle')
      .description('collect diagnostics, without secrets, into one file'),
  )
    .argument('[file]', 'file to create (default: named after this host and the time)')
    .action(async (given: string | undefined, options: OutputOptions) => {
      const { archive, contentsText, gatherParts, writeNew } = await import('../support/bundle.ts');
      const { supportParts } = await import('../support/parts.ts');
      const now = context.clock.wallNow();
      const folder = `holdfast-${safeHostName()}-${stamp(now)}`;
      const file = resolve(given ?? `${folder}.tar.gz`);
      let parts: readonly Gathered[] = [];
      let size = 0;
      await writeNew(file, async () => {
        parts = await gatherParts(supportParts(context, options));
        const bytes = await archive(parts, folder, now);
        size = bytes.length;
        return bytes;
      });
      const document = {
        file,
        bytes: size,
        parts: parts.map(({ name, what, missing }) => ({ name, what, missing })),
      };
      const advice =
        `wrote ${file} (${Math.ceil(size / 1024)} KiB), readable only by you\n` +
        'keys, tokens and passwords were redacted; host names and addresses are ' +
        'included\n';
      print(context, options, document, `${contentsText(parts)}\n${advice}`);
    });
};

function safeHostName(): string {
  return hostname()
    .replaceAll(/[^\w.-]/g, '-')
    .slice(0, 40);
}

/** `20260102T030405Z` */
function stamp(wallMs: number): string {
  return new Date(wallMs).toISOString().replaceAll(/[-:]|\.\d+/g, '');
}
