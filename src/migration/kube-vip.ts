/** Translates kube-vip's Pod, DaemonSet, Helm values or legacy `config.yaml`. Pure. */
import { autoInterface } from '../base/interface-selector.ts';
import { canonicalIp } from '../base/ip.ts';
import type { Announcement } from '../cluster/spec/routing.ts';
import type { VipSpec } from '../cluster/spec/spec.ts';
import type { OldFrontend } from './balancer.ts';
import { helmValuesOf, providerConfigMapIn } from './kubernetes/kube-vip-helm.ts';
import { type LegacyConfig, readLegacyConfig } from './kubernetes/kube-vip-legacy.ts';
import { limitedTo, type PoolDefaults, poolsOf } from './kubernetes/kube-vip-pools.ts';
import { type Mode, modeOf } from './kubernetes/kube-vip-routing.ts';
import {
  defaultClass,
  dutiesOf,
  isTrue,
  kubeVipContainer,
  Settings,
} from './kubernetes/kube-vip-settings.ts';
import {
  containersOf,
  type Field,
  integerOf,
  kindOf,
  namespaceOf,
  nodeLimitsOf,
  objectsOf,
  podSpecOf,
  type Setting,
} from './kubernetes/manifest.ts';
import { anyMember, type KubernetesTool, type OldServices } from './kubernetes/services.ts';
import { blocker, note, type Remark, refused } from './source.ts';

export interface LeaseName {
  readonly namespace: string;
  readonly name: string;
}

export interface KubeVip extends KubernetesTool {
  /** The first VIP. Empty if this kube-vip serves only Services. */
  readonly address: string;
  readonly vips: readonly VipSpec[];
  /** Set instead of `vips` if the VIP is a DNS name, which the caller resolves. */
  readonly named?: {
    readonly name: Setting;
    readonly dnsMode: string;
    readonly vip: Omit<VipSpec, 'address'>;
  };
  readonly interface: string | null;
  /** The port on which the API servers listen. */
  readonly port: number;
  /** The VIP's ports that lead to the API servers. */
  readonly apiPorts: readonly number[];
  /**
   * The Kubernetes Lease with which kube-vip elects the VIP's holder. Null if it has no election.
   */
  readonly lease: LeaseName | null;
  readonly frontends: readonly OldFrontend[];
  readonly services: (OldServices & { readonly defaults: PoolDefaults }) | null;
  /** How kube-vip is deployed. Absent if the file is the legacy `config.yaml`. */
  readonly installation?: Installation;
}

export interface Installation {
  /** The Pod, the DaemonSet, or the Helm values. */
  readonly object: Field;
  readonly settings: Settings;
  readonly isStaticPod: boolean;
  readonly duties: readonly string[];
  /** The fields, such as `nodeSelector`, that keep kube-vip's pods off some nodes. */
  readonly nodeLimits: readonly Field[];
}

/**
 * @param liveConfigMap the ConfigMap with the pools of kube-vip's cloud provider, as read from the
 *   cluster. It takes precedence over one among the documents.
 */
export function readKubeVip(
  documents: readonly Field[],
  file: string,
  liveConfigMap?: Field,
): KubeVip {
  const objects = objectsOf(documents);
  const legacy = objects.find((each) => each.at('localPeer').isSet || each.at('vip').isSet);
  if (legacy !== undefined) return ofLegacy(readLegacyConfig(legacy));
  const installation = installationIn(objects, file);
  const { object, settings, isStaticPod } = installation;
  const remarks = containersOf(object)
    .filter(({ value }) => value !== kubeVipContainer(object)?.value)
    .map((each) => blocker(each, `container ${each.at('name').text}`, 'it stops with kube-vip'));
  const report = settings.isOn('svc_enable') ? blocker : note;
  for (const limit of installation.nodeLimits) remarks.push(report(limit, limit.key, anyMember));
  const mode = modeOf(settings, remarks);
  const named = settings.get('vip_interface').text;
  const link = (mode.announce === undefined && named) || null;
  const isElected = mode.announce === undefined || settings.isOn('vip_leaderelection');
  // Each host has its own static pod manifest, which may name another interface. The spec is for
  // all hosts, so it does not take the interface from a static pod.
  const vip = {
    interface: isStaticPod ? null : link,
    onConflict: 'defend',
    ...announced(mode, isElected),
  } as const;
  const addresses = addressesOf(settings, vip, remarks);
  const port = integerOf(settings.get('port'), 65_535, 6443);
  const lbPort = settings.isOn('lb_enable')
    ? integerOf(settings.get('lb_port'), 65_535, 6443)
    : port;
  const configMap = liveConfigMap ?? providerConfigMapIn(objects);
  return {
    ...addresses,
    address: addresses.vips[0]?.address ?? '',
    interface: link,
    port,
    apiPorts: [...new Set([port, lbPort])],
    lease: settings.isOn('cp_enable') && isElected ? leaseOf(settings, object) : null,
    frontends: [],
    routing: mode.routing,
    services: settings.isOn('svc_enable') ? servicesOf(settings, mode, configMap, remarks) : null,
    installation,
    remarks: [...remarks, ...settings.leftOver()],
  };
}

/**
 * The Lease of kube-vip's election. Its namespace comes from the first of these that applies: a
 * lease name of the form `namespace/name`, the pod's service account, and `cp_namespace`.
 */
export function leaseOf(settings: Settings, object: Field): LeaseName {
  const setting = settings.get('vip_leasename');
  const [first = '', second] = (setting.text || 'plndr-cp-lock').split('/');
  // A static pod has no service account.
  const hasAccount =
    kindOf(object) !== 'Pod' &&
    podSpecOf(object).at('automountServiceAccountToken').value !== false;
  const own = object.at('spec', 'targetNamespace').text || namespaceOf(object);
  const namespace = (hasAccount && own) || configuredNamespace(settings);
  const lease =
    second === undefined ? { namespace, name: first } : { namespace: first, name: second };
  if (Object.values(lease).every((part) => /^[a-z0-9][a-z0-9.-]{0,252}$/.test(part))) return lease;
  throw refused(setting, 'the name or namespace of the Lease is not valid');
}

export function configuredNamespace(settings: Settings): string {
  return settings.lookUp('cp_namespace').text || 'kube-system';
}

function ofLegacy(config: LegacyConfig): KubeVip {
  const vips = [{ address: config.address, interface: null, onConflict: 'defend' } as const];
  return {
    ...config,
    vips,
    port: 6443,
    apiPorts: [6443],
    lease: null,
    services: null,
    routing: {},
  };
}

function installationIn(objects: readonly Field[], file: string): Installation {
  const [first, second] = objects.flatMap((object): Installation[] => {
    const found = settingsIn(object, objects);
    if (found === null) return [];
    const isStaticPod = kindOf(object) === 'Pod';
    const { settings, podSpecs } = found;
    const nodeLimits = isStaticPod ? [] : podSpecs.flatMap(nodeLimitsOf);
    return [{ object, settings, isStaticPod, duties: dutiesOf(settings), nodeLimits }];
  });
  if (first === undefined) {
    throw refused(
      { file, line: 1 },
      'it is neither a manifest of kube-vip, nor its Helm values, nor its config.yaml',
      'give its static pod manifest, or the output of `kubectl get daemonset -A -o yaml`',
    );
  }
  if (second === undefined) return first;
  throw refused(
    second.object,
    'a second kube-vip begins here',
    'migrate one at a time, each from its own file',
  );
}

function settingsIn(
  object: Field,
  objects: readonly Field[],
): { readonly settings: Settings; readonly podSpecs: readonly Field[] } | null {
  const container = kubeVipContainer(object);
  if (container !== undefined)
    return { settings: Settings.ofContainer(container), podSpecs: [podSpecOf(object)] };
  const values = helmValuesOf(object, objects);
  if (values === null) return null;
  return { settings: Settings.ofHelmValues(values, object.place), podSpecs: values.layers };
}

function addressesOf(
  settings: Settings,
  vip: Omit<VipSpec, 'address'>,
  remarks: Remark[],
): Pick<KubeVip, 'vips' | 'named'> {
  const [current, former] = [settings.get('address'), settings.get('vip_address')];
  const name = current.text === '' && former.text !== '' ? former : current;
  if (!settings.isOn('cp_enable')) {
    if (!settings.isOn('svc_enable'))
      throw refused(
        settings.get('cp_enable'),
        'cp_enable and svc_enable are off, so kube-vip holds no address',
      );
    if (name.text !== '')
      remarks.push(
        note(name, name.key, 'unused: without cp_enable, kube-vip holds no control-plane VIP'),
      );
    return { vips: [] };
  }
  if (/^(?=.*[a-z])[a-z0-9][a-z0-9.-]{0,253}$/i.test(name.text))
    return { vips: [], named: { name, vip, dnsMode: settings.get('dns_mode').text || 'first' } };
  const addresses = name.text.split(',').map((text) => {
    const address = canonicalIp(text.trim().split('/')[0] ?? '');
    if (address === null)
      throw refused(name, `the variable ${name.key} of kube-vip holds no IP address or DNS name`);
    return address;
  });
  return { vips: [...new Set(addresses)].map((address) => ({ address, ...vip })) };
}

function servicesOf(
  settings: Settings,
  mode: Mode,
  configMap: Field | undefined,
  remarks: Remark[],
): KubeVip['services'] {
  const link = settings.get('vip_servicesinterface').text || settings.get('vip_interface').text;
  const defaults: PoolDefaults = {
    interface: mode.announce === undefined ? link || autoInterface : null,
    ...announced(mode, settings.isOn('svc_election') || settings.isOn('vip_leaderelection')),
    onQuorumLoss: 'keep',
    ...(usesUpnp(settings, remarks) && { upnp: true }),
  };
  const { file, line } = settings.get('svc_enable');
  const legacy = 'lb_class_legacy_handling';
  const isStrict = settings.get(legacy).text !== '' && !settings.isOn(legacy);
  const why = 'Services move when the last kube-vip pod stops; new ones need an address in a pool';
  remarks.push(note({ file, line }, 'svc_enable', why));
  const pools = configMap === undefined ? [] : poolsOf(configMap, defaults, remarks);
  const namespace = settings.get('svc_namespace').text;
  return {
    file,
    line,
    defaults,
    pools,
    ...(namespace !== '' && { namespace, pools: limitedTo(namespace, pools) }),
    loadBalancerClass: settings.get('lb_class_name').text || defaultClass,
    isDefault: !settings.isOn('lb_class_only') && !isStrict,
  };
}

/** kube-vip reads `enableUPNP` before 1.0, and `enable_upnp` since. */
function usesUpnp(settings: Settings, remarks: Remark[]): boolean {
  const isOn = settings.isOn('enable_upnp');
  // kube-vip refuses no value of `enableUPNP`: whatever is not true means off.
  if (/^v?[1-9]/.test(settings.tag) || !isTrue(settings.get('enableUPNP').text)) return isOn;
  const why =
    'before 0.8.4, kube-vip forwards the ports of all Services; ' +
    'annotate those that need it with holdfast/upnp=true';
  if (!/^v?0\.(?:9\.|8\.(?:[4-9]|\d\d))/.test(settings.tag))
    remarks.push(blocker(settings.get('enableUPNP'), 'enableUPNP', why));
  return true;
}

/**
 * The spec's settings for announcing a routed VIP or pool. If kube-vip holds no election, all of
 * its pods announce the route at once, which Holdfast reproduces with `ecmp`.
 */
function announced({ announce }: Mode, isElected: boolean): Announcement {
  return announce === undefined ? {} : { announce, ...(!isElected && { ecmp: true }) };
}
