/**
 * Checks whether this host's API server occasionally makes clients reconnect (`--goaway-chance`).
 * Without that, clients keep their connections for days, so an API server that has restarted gets
 * few of them back.
 */
import { optionalText } from '../../base/optional-files.ts';
import { type CommonOptions, type Context, withAgent } from '../../cli-common/context.ts';
import { localSpec } from '../../cli-common/spec-change.ts';
import { commandLines } from '../../linux/host/inspection.ts';
import { refusalOf } from '../rebalance/refusals.ts';
import { areEven, sharesOf } from '../rebalance/shares.ts';
import { type Check, ok, warn } from './check.ts';
import type { ApiServerFacts, DoctorFacts } from './facts.ts';

const PROGRAM = 'kube-apiserver';
/** Where kubeadm keeps the API server's static pod manifest. */
const MANIFEST = '/etc/kubernetes/manifests/kube-apiserver.yaml';
/** Below this fraction of its fair share, a server has clearly too few connections. */
const FEW_SHARE = 0.5;

/** Null if this host has no API server, or it cannot be inspected. */
export async function apiServerOf(
  context: Context,
  options: CommonOptions,
): Promise<ApiServerFacts | null> {
  const words = commandLines([PROGRAM]).get(PROGRAM) ?? manifestWords();
  if (words === null) return null;
  const sendsAway = hasGoaway(words);
  return { sendsAway, spread: sendsAway ? [] : await spreadFrontends(context, options) };
}

function manifestWords(): readonly string[] | null {
  const lines = optionalText(MANIFEST)?.split('\n');
  return lines?.map((line) => line.trim().replace(/^- +/, '').replaceAll(/["']/g, '')) ?? null;
}

/**
 * Whether the API server's arguments turn on `--goaway-chance`. The flag's value may be a separate
 * argument, and 0 turns it off.
 */
export function hasGoaway(words: readonly string[]): boolean {
  const flag = '--goaway-chance';
  const at = words.findIndex((word) => word === flag || word.startsWith(`${flag}=`));
  const value = words[at]?.slice(flag.length + 1) || words[at + 1];
  return at >= 0 && Number(value) > 0;
}

async function spreadFrontends(
  context: Context,
  options: CommonOptions,
): Promise<readonly string[]> {
  try {
    const spec = await withAgent(context, options, localSpec);
    return spec.frontends.filter((each) => refusalOf(each) === null).map(({ name }) => name);
  } catch {
    return [];
  }
}

export function apiServerChecks({ apiServer = null, status }: DoctorFacts): readonly Check[] {
  if (apiServer === null || !('value' in status)) return [];
  const name = 'api-server-clients';
  const frontends = (status.value?.frontends ?? []).filter((each) =>
    apiServer.spread.includes(each.name),
  );
  for (const frontend of frontends) {
    const counts = frontend.backends.map((each) => [each.name, each.connections ?? 0] as const);
    const shares = sharesOf(frontend, new Map(counts), false);
    const few = shares.find(({ connections, fair }) => connections < fair * FEW_SHARE);
    if (few === undefined || areEven(shares)) continue;
    return [
      warn(
        name,
        `${few.server} has ${few.connections} connections through ${frontend.name}, but ` +
          `its fair share is ${few.fair}: clients keep connections open for days`,
        'set --goaway-chance=0.001 on each API server; for now, run `holdfast rebalance`',
      ),
    ];
  }
  return [ok(name, 'connections are balanced across the API servers')];
}
