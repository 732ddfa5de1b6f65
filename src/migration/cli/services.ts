/** The default commands that stop, start and disable the old tool. */
import { basename, dirname, join } from 'node:path';
import { OperatingError } from '../../base/errors.ts';
import { quoted } from '../../base/words.ts';
import type { MigrationRecord } from '../record.ts';

export type OldFiles = MigrationRecord['files'];

/**
 * The path to which an old tool's file is moved when it is retired. That is normally in the same
 * directory. A file in the kubelet's manifest directory goes to the parent directory instead,
 * because the kubelet would still run it under its new name.
 */
export function keptAs(file: string): string {
  const folder = dirname(file);
  const kept = basename(folder) === 'manifests' ? dirname(folder) : folder;
  return join(kept, `${basename(file)}.before-holdfast`);
}

export function stopCommand(files: OldFiles): string {
  if (files.kubeVip === null)
    return files.keepalived === null ? 'true' : 'systemctl stop keepalived';
  const manifest = manifestIn(files.kubeVip, '--stop');
  // The kubelet stops a static pod whose manifest is gone. The command can safely run twice.
  return `[ ! -e ${quoted(manifest)} ] || mv ${quoted(manifest)} ${quoted(keptAs(manifest))}`;
}

export function startCommand(files: OldFiles): string {
  if (files.kubeVip === null)
    return files.keepalived === null ? 'true' : 'systemctl start keepalived';
  const manifest = manifestIn(files.kubeVip, '--start');
  return `[ -e ${quoted(manifest)} ] || mv ${quoted(keptAs(manifest))} ${quoted(manifest)}`;
}

/**
 * The command that disables the old tools' systemd units. Null if they have none, as with kube-vip,
 * for which moving the manifest suffices.
 */
export function disableCommand({ keepalived, haproxy, nginx }: OldFiles): string | null {
  const services = [keepalived && 'keepalived', haproxy && 'haproxy', nginx && 'nginx'].filter(
    Boolean,
  );
  return services.length === 0 ? null : `systemctl disable --now ${services.join(' ')}`;
}

/** Whether the file is in a `manifests` directory, whose contents a kubelet or k3s deploys. */
export function isDeployedFrom(file: string): boolean {
  return basename(dirname(file)) === 'manifests';
}

function manifestIn(file: string, flag: string): string {
  if (isDeployedFrom(file)) return file;
  throw new OperatingError({
    code: 'old-tool-unknown',
    message: `${file} is not a static pod manifest, so Holdfast cannot tell how kube-vip is run`,
    hint: `give the command with ${flag}, such as \`kubectl -n kube-system …\``,
  });
}
