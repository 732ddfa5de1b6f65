/**
 * The files that configure a host's addresses: netplan, ifupdown, systemd-networkd, NetworkManager,
 * Red Hat's network scripts, keepalived and kube-vip. They are only read, to show the operator
 * where an address comes from.
 */

import { join } from 'node:path';
import { canonicalIp } from '../../base/ip.ts';
import { optionalNames, optionalText } from '../../base/optional-files.ts';

/** Folders, and which of their files count. */
const PLACES: readonly (readonly [folder: string, files: RegExp])[] = [
  ['etc/netplan', /\.ya?ml$/],
  ['etc/network', /^interfaces$/],
  ['etc/network/interfaces.d', /^[^.]/],
  ['etc/systemd/network', /\.network$/],
  ['etc/NetworkManager/system-connections', /^[^.]/],
  ['etc/sysconfig/network-scripts', /^ifcfg-/],
  ['etc/keepalived', /\.conf$/],
  ['etc/kubernetes/manifests', /^kube-vip.*\.ya?ml$/],
];
/** The comment markers of all these formats. */
const COMMENT = /^\s*[#;!].*$/gm;
const ADDRESSES = /[0-9a-f]*[.:][0-9a-f.:]+/gi;

/**
 * The files that contain the address, in any notation.
 *
 * @param root the file system root, for tests
 */
export function filesNaming(address: string, root = '/'): readonly string[] {
  return PLACES.flatMap(([folder, files]) =>
    optionalNames(join(root, folder))
      .sort()
      .filter((name) => files.test(name))
      .map((name) => join(root, folder, name))
      .filter((path) => names(path, address)),
  );
}

function names(path: string, address: string): boolean {
  const text = optionalText(path)?.replaceAll(COMMENT, '');
  return (text?.match(ADDRESSES) ?? []).some((each) => canonicalIp(each) === address);
}
