/** The node's file listing, systemd unit, log and metrics. */
import { readFileSync } from 'node:fs';
import { release } from 'node:os';
import { dirname } from 'node:path';
import { errorCode, OperatingError } from '../../base/errors.ts';
import { readBounded } from '../../cli-common/terminal.ts';
import { readAgentConfig } from '../../config/agent-file.ts';
import { DEFAULT_HTTP_PORT, formatEndpoint, parseEndpoint } from '../../config/endpoint.ts';
import type { Paths } from '../../config/paths.ts';
import { version } from '../../config/version.ts';
import { runTool } from '../../linux/process/tool.ts';
import { MAX_PART } from './bundle.ts';
import { redactUnit } from './redact.ts';
import { command, sections } from './sections.ts';

const UNIT = 'holdfast.service';
/**
 * The unit's properties that go into the bundle. Its environment is left out, because it may
 * contain secrets.
 */
const UNIT_STATE = [
  ...['ActiveState', 'SubState', 'Result', 'StatusText', 'UnitFileState', 'NeedDaemonReload'],
  ...['NRestarts', 'MainPID', 'ExecMainStartTimestamp', 'ExecMainExitTimestamp'],
  ...['ExecMainCode', 'ExecMainStatus', 'MemoryCurrent', 'CPUUsageNSec', 'TasksCurrent'],
];
const JOURNAL_LINES = 50_000;
const METRICS_WITHIN_MS = 5_000;
/** The address to connect to for a wildcard listener. */
const LOOPBACK: Readonly<Record<string, string>> = { '0.0.0.0': '127.0.0.1', '::': '::1' };

export function readVersions(): Promise<string> {
  return sections([
    ['Holdfast', () => `${version}, Node.js ${process.version} for ${process.arch}`],
    ['kernel', release],
    ['system', () => readFileSync('/etc/os-release', 'utf8')],
    command('systemctl', '--version'),
    command('systemd-detect-virt'),
    command('nft', '--version'),
    command('ip', '-V'),
  ]);
}

export function readFiles({ given, dataDir, config, socket }: Paths): Promise<string> {
  const folders = given === null ? [dataDir, dirname(config), dirname(socket)] : [dataDir];
  return sections(folders.map((folder) => command('ls', '-lAR', '--time-style=long-iso', folder)));
}

export function readUnit(): Promise<string> {
  return sections([
    [`systemctl cat ${UNIT}`, async () => redactUnit(await runTool('systemctl', ['cat', UNIT]))],
    command('systemctl', 'show', UNIT, `--property=${UNIT_STATE.join()}`),
  ]);
}

/** Reads only the most recent lines. */
export async function readJournal(): Promise<string> {
  const which = ['--quiet', '--no-pager', `--unit=${UNIT}`, `--lines=${JOURNAL_LINES}`];
  const args = [...which, '--output=short-iso-precise'];
  const lines = await runTool('journalctl', args, { maxBytes: MAX_PART, keep: 'last' });
  if (lines.trim() !== '') return lines;
  throw new OperatingError({
    code: 'journal-empty',
    message: `the journal has no line of ${UNIT} that this user may read`,
  });
}

export async function readMetrics(paths: Paths): Promise<string> {
  const { http } = await readAgentConfig(paths.config);
  const listen = parseEndpoint(http.listen, DEFAULT_HTTP_PORT);
  if (listen === null) throw new Error(`${http.listen} is not HOST:PORT`);
  const at = formatEndpoint({ ...listen, host: LOOPBACK[listen.host] ?? listen.host });
  try {
    const signal = AbortSignal.timeout(METRICS_WITHIN_MS);
    const { ok, status, body } = await fetch(`http://${at}/metrics`, { signal });
    if (!ok) throw new Error(`the answer was ${status}`);
    return body === null ? '' : (await readBounded(body, 'the answer', MAX_PART)).toString();
  } catch (cause) {
    const why = cause instanceof Error ? (errorCode(cause.cause) ?? cause.message) : String(cause);
    throw new OperatingError({
      code: 'no-metrics',
      message: `no metrics from ${at}: ${why}`,
      cause,
    });
  }
}
