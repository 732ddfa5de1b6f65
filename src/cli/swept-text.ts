/** Formats what `cleanup` and `reset` have done, one line per item. */
import { abridged } from '../base/words.ts';
import type { Swept } from '../linux/cleanup.ts';

const spreadingText =
  "kept the Service VIP responder, which passes spread Services' connections on to their nodes " +
  'for about a minute; `holdfast cleanup --host` removes it';

export function sweptText(done: Swept): string {
  const { removed, restored = [], failed = [], inUse = [], mute = [], kept = [] } = done;
  const lines = [
    ...removed.map((what) => `removed ${what}`),
    ...restored.map((what) => `restored ${what}`),
    ...failed.map((what) => `could not restore ${what}: run \`sysctl -w ${what}\``),
    ...(inUse.length > 0 ? [`kept what containers on this host may need: ${abridged(inUse)}`] : []),
    ...(mute.length > 0 ? [keptText(mute)] : []),
    ...(kept.length > 0 ? [soleText(kept)] : []),
    ...(done.isSpreading ? [spreadingText] : []),
  ];
  return lines.map((line) => `${line}\n`).join('');
}

function soleText(kept: readonly string[]): string {
  return (
    `kept the Service VIPs that no other member can hold: ${abridged(kept)}; ` +
    '`holdfast cleanup --host` removes them'
  );
}

function keptText(mute: readonly string[]): string {
  return (
    `kept the fence: ${mute.join(', ')} is configured on this host outside Holdfast and ` +
    'would conflict with the holder; remove it from the network configuration, then run ' +
    '`holdfast cleanup` again'
  );
}
