/** `holdfast cert list|renew|rotate-ca`: member certificates and the cluster CA. */
import type { Command } from 'commander';
import {
  type Context,
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { type CaOptions, caFiles } from '../../cli-common/node-flags.ts';
import { shortTime, span, table } from '../../cli-common/table.ts';
import { durationValue } from '../../cli-common/values.ts';
import type { CaStatus } from '../../cluster/operations.ts';

interface RotateOptions extends OutputOptions, CaOptions {
  readonly status?: boolean;
  readonly allowOffline?: boolean;
  readonly force?: boolean;
  readonly timeout: string;
}

export const registerCert: Register = (program, context) => {
  const cert = program.command('cert').description('list and renew certificates, rotate the CA');

  withOutput(cert.command('list').description('list the certificates of all members')).action(
    async (options: OutputOptions) => {
      const certificates = await withAgent(context, options, (agent) => agent.listCertificates());
      const now = context.clock.wallNow();
      const rows = certificates.map(({ name, nodeId, expires }) => [
        name,
        nodeId,
        expires === null ? '' : shortTime(expires),
        expires === null ? '' : remaining(Date.parse(expires) - now),
      ]);
      const text = table(['member', 'node id', 'valid until', 'left'], rows);
      print(context, options, { certificates }, text);
    },
  );

  withOutput(cert.command('renew').description('renew the certificate of this node now')).action(
    async (options: OutputOptions) => {
      const renewed = await withAgent(context, options, (agent) => agent.renewCertificate());
      const until = renewed.expires === null ? 'unknown' : shortTime(renewed.expires);
      print(
        context,
        options,
        renewed,
        `${renewed.name} has a new certificate, valid until ${until}\n`,
      );
    },
  );

  addRotateCa(cert, context);
};

function addRotateCa(cert: Command, context: Context): void {
  withOutput(cert.command('rotate-ca').description('replace the cluster CA without downtime'))
    .option('--status', 'only show which members use the current CA')
    .option('--allow-offline', 'do not wait for offline members; they switch when they return')
    .option('--force', 'start a new rotation despite an unfinished one or a suspect clock')
    .option('--ca-cert <file>', 'issue the new CA from this CA (PEM); needs --ca-key')
    .option('--ca-key <file>', 'key of --ca-cert (PEM); used once, never stored')
    .option('--timeout <duration>', 'how long to wait for the members', '2m')
    .action(async (options: RotateOptions) => {
      const status = options.status
        ? await withAgent(context, options, (agent) => agent.caStatus())
        : await rotateCa(context, options);
      const { caHash, members } = status;
      const complete = members.every(({ current }) => current);
      print(context, options, { caHash, complete, members }, caText(status));
    });
}

async function rotateCa(context: Context, options: RotateOptions): Promise<CaStatus> {
  const { allowOffline = false, force = false } = options;
  const ca = caFiles(options);
  const timeoutMs = durationValue('--timeout', options.timeout);
  const { rotate } = await import('../ca-rotation.ts');
  return withAgent(context, options, (agent) =>
    rotate(
      { ca, allowOffline, force, timeoutMs },
      {
        agent,
        clock: context.clock,
        folder: pathsOf(options).pki,
        printLine: (line) => context.terminal.err(`${line}\n`),
      },
    ),
  );
}

function caText({ caHash, members }: CaStatus): string {
  const rows = members.map(({ name, current, reachable }) => [
    name,
    current ? 'current' : 'pending',
    reachable ? 'yes' : 'no',
  ]);
  return `CA hash: ${caHash}\n\n${table(['member', 'ca', 'reachable'], rows)}`;
}

function remaining(ms: number): string {
  if (Number.isNaN(ms)) return '';
  return ms <= 0 ? 'EXPIRED' : span(ms);
}
