/**
 * Collects kube-vip's settings, from a container's flags and environment or from Helm values. Each
 * setting is known by the name of its environment variable.
 */

import { manualPath } from '../../base/manual.ts';
import { blocker, note, type Place, type Remark, refused } from '../source.ts';
import type { HelmValues } from './helm.ts';
import { isEarlyChart } from './kube-vip-helm.ts';
import { containersOf, type Field, renderedText, type Setting, unsupported } from './manifest.ts';

const switches = new Map(
  Object.entries({
    arp: 'vip_arp',
    bgp: 'bgp_enable',
    table: 'vip_routingtable',
    controlplane: 'cp_enable',
    services: 'svc_enable',
    leaderElection: 'vip_leaderelection',
    servicesElection: 'svc_election',
    enableLoadBalancer: 'lb_enable',
    lbClassOnly: 'lb_class_only',
    multihop: 'bgp_multihop',
    ddns: 'vip_ddns',
  }),
);
const flags = new Map(
  Object.entries({
    address: 'address',
    vip: 'vip_address',
    port: 'port',
    lbPort: 'lb_port',
    interface: 'vip_interface',
    serviceInterface: 'vip_servicesinterface',
    namespace: 'cp_namespace',
    nodeName: 'vip_nodename',
    leaseName: 'vip_leasename',
    leaseDuration: 'vip_leaseduration',
    leaseRenewDuration: 'vip_renewdeadline',
    leaseRetry: 'vip_retryperiod',
    lbClassName: 'lb_class_name',
    localAS: 'bgp_as',
    peerAS: 'bgp_peeras',
    peerAddress: 'bgp_peeraddress',
    peerPass: 'bgp_peerpass',
    bgppeers: 'bgp_peers',
    bgpRouterID: 'bgp_routerid',
    tableID: 'vip_routingtableid',
    routingProtocol: 'vip_routingprotocol',
    log: 'vip_loglevel',
    prometheusHTTPServer: 'prometheus_server',
    controlPlaneHealthCheckAddress: 'control_plane_health_check_address',
    controlPlaneHealthCheckPeriodSeconds: 'control_plane_health_check_period_seconds',
    controlPlaneHealthCheckTimeoutSeconds: 'control_plane_health_check_timeout_seconds',
    controlPlaneHealthCheckFailureThreshold: 'control_plane_health_check_failure_threshold',
    controlPlaneHealthCheckCAPath: 'control_plane_health_check_ca_path',
  }),
);

/**
 * Settings that need no translation. They concern kube-vip's own election, logging and API access,
 * or something that Holdfast always does.
 */
const ignorable = new Set(
  `vip_arp vip_arpRate vip_leaderelection vip_leasename vip_leaseduration vip_renewdeadline
  vip_retryperiod vip_leaseannotations vip_loglevel vip_nodename vip_singlenode vip_startleader
  vip_cleanroutingtable vip_interfaceloglobal vip_preserve_on_leadership_loss cp_namespace cp_detect
  svc_election svc_leasename kubernetes_addr k8s_config_file dns_mode dhcp_mode enable_endpoints
  enable_endpointslices enable_service_security iptables_backend backend_health_check_interval
  bgp_keepalive_interval egress_podcidr egress_servicecidr egress_withnftables egress_clean
  instance_name debounce_time dhcp_backoff_attempts vip_skipdad vip_loseleadership
  vip_loseleadership_timeout_seconds per_service_election_on_demand bgp_attach_ip_to_interface
  EGRESS_CLEAN KUBERNETES_SERVICE_HOST KUBERNETES_SERVICE_PORT TZ`.split(/\s+/),
);

/** Variables of kube-vip's Raft mode, its first load balancer, and other removed features. */
const retired = new Set(
  `vip_localpeer vip_remotepeers vip_peers vip_addpeerstolb lb_name lb_type lb_backends
  lb_backendport lb_bindtovip vip_configmap vip_autointerface vip_packetproject vip_packetprojectid
  provider_config bgp_routerID bgp_source_if bgp_source_ip`.split(/\s+/),
);
/**
 * Variables that kube-vip 0.9 removed. They are kept apart from `retired`, because they affect
 * routing in versions up to 0.8, which are still in use.
 */
const retiredIn09 = new Set(['vip_packet', 'vip_cidr']);

/** Each pair is a pattern of setting names, and the setting that must be on for them to work. */
const dependents: readonly (readonly [names: RegExp, on: string])[] = [
  [/^(?:mp)?bgp_|^zebra_/, 'bgp_enable'],
  [/^vip_routing/, 'vip_routingtable'],
  [/^svc_|^lb_class_|^vip_servicesinterface$|^enable_upnp$|^enableUPNP$/, 'svc_enable'],
  [/^lb_(?:port|fwdmethod)$/, 'lb_enable'],
];

const hostPrefix = 'a VIP is a host address (/32 or /128) and adds no subnet route';
const routerId = 'each member derives its own router ID';
const source = 'sessions use the source address of the route to the peer';
const ownHealthCheck = "the frontend's health check replaces this setting";
const unreadValues = 'these values are not read; give the output of `helm get values` instead';
const explained = new Map<string, readonly [typeof note, string]>([
  [
    'prometheus_server',
    [note, `Holdfast has its own metrics; see ${manualPath('guides/monitoring.md')}`],
  ],
  ['health_check_port', [note, 'Holdfast has its own health endpoints']],
  ...['address', 'period_seconds', 'timeout_seconds', 'failure_threshold', 'ca_path'].map(
    (name) => [`control_plane_health_check_${name}`, [note, ownHealthCheck]] as const,
  ),
  ['vip_allow_interface_not_up', [note, 'a member whose interface is down holds no VIP']],
  ['enable_node_labeling', [note, 'nodes are not labeled; `holdfast status` shows the holder']],
  ['lb_fwdmethod', [note, 'Holdfast chooses the data path']],
  ['vip_cidr', [note, hostPrefix]],
  ['vip_subnet', [note, hostPrefix]],
  ['bgp_routerid', [note, routerId]],
  ['bgp_routerinterface', [note, routerId]],
  ['bgp_sourceip', [blocker, source]],
  ['bgp_sourceif', [blocker, source]],
  ['vip_ddns', [blocker, 'the DHCP lease is not renewed; reserve the address on the server']],
  ['config_file', [blocker, 'that file is not read; give its settings as variables']],
  ['envFrom', [blocker, 'these variables are not read; list them under env in a copy']],
  ['valuesFrom', [blocker, unreadValues]],
  ['valuesSecrets', [blocker, unreadValues]],
]);

/**
 * Matches names that have no effect in kube-vip's environment, because the variables that it reads
 * are in lower case. These are camelCase fields of its configuration file, and variable names that
 * were mistakenly written in upper case.
 */
const unread = /^[a-z]+[A-Z][a-zA-Z]*$|^(?:VIP|CP|SVC|LB|BGP)_/;

const chartDefaults = {
  vip_arp: 'true',
  lb_enable: 'true',
  cp_enable: 'false',
  svc_enable: 'true',
};

interface Variable extends Setting {
  /** Comes from `valueFrom`, so its value is unknown. */
  readonly isIndirect?: boolean;
}

export class Settings {
  readonly #place: Place;
  readonly #variables = new Map<string, Variable>();
  readonly #unused = new Set<string>();
  /** The version of the image, such as `v0.9.2`. It may be empty, or a word like `latest`. */
  tag = '';

  private constructor(place: Place) {
    this.#place = place;
  }

  /** The environment overrides flags, as in kube-vip. */
  static ofContainer(container: Field): Settings {
    const settings = new Settings(container.place);
    settings.tag = /:(v?\d+\.[^/]*)$/.exec(container.at('image').text)?.[1] ?? '';
    const words = [...container.at('command').items, ...container.at('args').items];
    // The commands `manager` and `service` hold the control-plane VIP only if `cp_enable` is set.
    // The `start` command of early versions held it by default.
    const isManager = words.some(({ text }) => text === 'manager' || text === 'service');
    settings.#set(container, 'cp_enable', `${!isManager}`);
    for (const [index, word] of words.entries()) {
      const [, flag, value] = /^--?([\w-]+)(?:=(.*))?$/s.exec(word.text) ?? [];
      if (flag === undefined) continue;
      const name = flags.get(flag);
      if (name !== undefined) settings.#set(word, name, value ?? words[index + 1]?.text ?? '');
      else settings.#set(word, switches.get(flag) ?? `--${flag}`, value ?? 'true');
    }
    for (const each of container.at('env').items) {
      const [name, { text }] = [each.at('name').text, each.at('value')];
      const isIndirect = each.at('valueFrom').isSet;
      if (text !== '' || isIndirect) settings.#set(each, name, text, isIndirect);
    }
    settings.#setIndirect(container.at('envFrom'));
    return settings;
  }

  /**
   * Reads the settings from Helm values. The values that are not read here only shape the pod, and
   * do not change what kube-vip does.
   */
  static ofHelmValues({ layers, references }: HelmValues, place: Place): Settings {
    const settings = new Settings(layers[0]?.place ?? place);
    const entries = (key: string): Field[] => layers.flatMap((values) => values.at(key).entries);
    settings.tag = entries('image').findLast(({ key }) => key === 'tag')?.text ?? '';
    for (const [name, text] of Object.entries(chartDefaults))
      settings.#set(settings.#place, name, text);
    // The early charts did not turn kube-vip's own load balancer on.
    if (layers.some(isEarlyChart)) settings.#set(settings.#place, 'lb_enable', 'false');
    for (const each of entries('config')) settings.#set(each, each.key, each.text);
    for (const each of entries('extraArgs')) {
      const { key, text } = each;
      settings.#set(each, flags.get(key) ?? switches.get(key) ?? `--${key}`, text);
    }
    for (const each of entries('env')) settings.#set(each, each.key, each.text);
    const imports = layers.map((values) => values.at('envFrom'));
    for (const each of [...entries('envValueFrom'), ...imports, ...references])
      settings.#setIndirect(each);
    return settings;
  }

  /**
   * Returns a setting, and counts it as translated, so that {@link leftOver} does not report it.
   * Its text is empty if it is missing or comes from `valueFrom`.
   */
  lookUp(key: string): Variable {
    this.#unused.delete(key);
    return this.#variables.get(key) ?? { ...this.#place, key, text: '' };
  }

  /** Like {@link lookUp}, for a setting whose value must be known. */
  get(key: string): Setting {
    const variable = this.lookUp(key);
    // `renderedText` refuses template placeholders such as `${NAME}`. The list of peers is exempt,
    // because a password in it may look like one.
    if (key !== 'bgp_peers') renderedText(variable);
    if (!variable.isIndirect) return variable;
    throw refused(
      variable,
      `${key} comes from valueFrom, which is not read`,
      'write its value into a copy of the file',
    );
  }

  isOn(key: string): boolean {
    const setting = this.get(key);
    if (!isTrue(setting.text) && !isFalse(setting.text))
      throw refused(setting, `${key} must be true or false`);
    return isTrue(setting.text);
  }

  /** A finding for each setting that is neither translated nor harmless. */
  leftOver(): Remark[] {
    return [...this.#unused].flatMap((key) => {
      const variable = this.lookUp(key);
      if (ignorable.has(key) || (!variable.isIndirect && isFalse(variable.text))) return [];
      if (dependents.some(([names, on]) => names.test(key) && !this.isOn(on))) return [];
      if (unread.test(key) && !explained.has(key))
        return [note(variable, key, 'unused: kube-vip does not read this variable')];
      const [report, why] = explained.get(key) ?? [blocker, unsupported];
      if (why === hostPrefix && /^\/?(?:32|128|32,128)$/.test(variable.text)) return [];
      if (retired.has(key) || (retiredIn09.has(key) && !/^v?0\.[0-8]\./.test(this.tag)))
        return [note(variable, key, 'left out: current kube-vip no longer reads this variable')];
      if (why !== hostPrefix) return [report(variable, key, why)];
      // This setting makes kube-vip give the VIP a shorter prefix than Holdfast's /32 or /128. If
      // the VIP is routed, routers would receive a different route after the migration. The finding
      // then blocks the migration until the user accepts it.
      const isRouted = this.isOn('bgp_enable') || this.isOn('vip_routingtable');
      return [(isRouted ? blocker : note)(variable, key, why)];
    });
  }

  #set({ file, line }: Place, key: string, text: string, isIndirect = false): void {
    this.#variables.set(key, { file, line, key, text, isIndirect });
    this.#unused.add(key);
  }

  #setIndirect(field: Field): void {
    if (field.isSet) this.#set(field, field.key, '', true);
  }
}

export function isTrue(text: string): boolean {
  return /^(?:true|t|1)$/i.test(text);
}

function isFalse(text: string): boolean {
  return /^(?:false|f|0|)$/i.test(text);
}

/** Finds kube-vip's container by its image or, since mirrors rename images, by its variables. */
export function kubeVipContainer(object: Field): Field | undefined {
  return containersOf(object).find(
    (container) =>
      /(?:^|\/)kube-vip(?:-iptables)?(?:[:@]|$)/.test(container.at('image').text) ||
      container
        .at('env')
        .items.some((each) =>
          /^(?:vip_(?:arp|interface|address)|(?:cp|svc)_enable)$/.test(each.at('name').text),
        ),
  );
}

/**
 * Describes the VIP and the Services that a kube-vip installation serves. That tells it apart from
 * other kube-vip installations in the same cluster.
 */
export function dutiesOf(settings: Settings): readonly string[] {
  const text = (key: string): string => settings.lookUp(key).text;
  return [
    ...(isTrue(text('cp_enable')) ? [`the VIP ${text('address') || text('vip_address')}`] : []),
    ...(isTrue(text('svc_enable'))
      ? [`the Services of class ${text('lb_class_name') || defaultClass}`]
      : []),
  ];
}

export const defaultClass = 'kube-vip.io/kube-vip-class';
