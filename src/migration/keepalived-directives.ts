/** Classifies keepalived's directives. A directive that is not listed here blocks the migration. */
import { all, type Statement, valueIn } from './keepalived-syntax.ts';
import { blocker, keywords, note, type Remark } from './source.ts';

/** For each kind of block: the keywords that are translated, or that cannot affect clients. */
const known = {
  file: keywords(`global_defs vrrp_instance virtual_server virtual_server_group instance use_pid_dir
    linkbeat_* child_wait_time garp_group track_file vrrp_track_file track_group
    interface_up_down_delays`),
  global: keywords(`vrrp_version vrrp_strict vrrp_mcast_group4 vrrp_mcast_group6 router_id lvs_id
    v3_checksum_as_v2 notification_email* smtp_* no_email_faults no_checker_emails *process_name*
    tmp_config_directory config_save_dir *_script_timeout checker_log_all_failures default_interface
    lvs_timeouts lvs_flush* vrrp_garp_* vrrp_gna_interval vrrp_min_garp vrrp_down_timer_adverts
    vrrp_*_advert nftables* vrrp_iptables vrrp_ipsets vrrp_check_unicast_src *_priority *_no_swap
    vrrp_skip_check_adv_addr vrrp_notify_priority_changes min_auto_priority_delay *_cpu_affinity
    *_rlimit_rt* snmp_socket enable_* dbus_* script_user script_security dynamic_interfaces
    *_rcv_bufs* vrrp_rx_bufs_* rs_init_notifies umask vrrp_startup_delay log_unknown_vrids vmac_*
    random_seed reload_* include_check data_use_instance`),
  instance: keywords(`state interface version virtual_router_id priority advert_int authentication
    auth_hmac virtual_ipaddress virtual_ipaddress_excluded unicast_* mcast_src_ip mcast_dst_ip
    strict_mode v3_checksum_as_v2 old_unicast_checksum accept nopreempt preempt preempt_delay garp_*
    gna_interval native_ipv6 dont_track_primary track_script track_process track_src_ip debug
    check_unicast_src down_timer_adverts *_prio_*_advert promote_secondaries skip_check_adv_addr
    vmac_xmit_base kernel_rx_buf_size linkbeat_use_polling notify_priority_changes`),
  group: keywords('group global_tracking sync_group_tracking_weight'),
} as const;

type Rule = readonly [matches: (keyword: string) => boolean, report: typeof note, why: string];

const rules: readonly Rule[] = [
  [
    keywords('vrrp_script vrrp_track_process'),
    note,
    'no longer moves the VIP: the lease detects failed hosts, and health checks failed backends',
  ],
  [keywords('vrrp_sync_group'), note, 'no longer needed: all VIPs of a cluster move together'],
  [keywords('smtp_alert'), note, 'Holdfast sends no mail: use the Prometheus alerts'],
  [keywords('track_*'), blocker, 'no longer moves the VIP'],
  [
    keywords('static_* virtual_routes virtual_rules'),
    blocker,
    'removed when keepalived stops: add it to the network configuration of the hosts',
  ],
  [
    keywords('notify* *_notify_fifo* startup_script shutdown_script quorum_up quorum_down'),
    blocker,
    'the script no longer runs: see `hooks` in agent.yaml',
  ],
  [keywords('use_vmac* use_ipvlan'), blocker, "the VIP uses its holder's own interface and MAC"],
  [keywords('no_accept'), blocker, 'Holdfast accepts packets that are addressed to the VIP'],
  [keywords('lvs_sync_daemon*'), blocker, 'IPVS connections are no longer synchronized'],
];

/** Reports the statements whose keyword is not known. */
export function review(
  block: readonly Statement[],
  isKnown: (keyword: string) => boolean,
): readonly Remark[] {
  return block.flatMap((statement) => {
    const [keyword = '', name] = statement.words;
    if (isKnown(keyword)) return [];
    const rule = rules.find(([matches]) => matches(keyword));
    if (rule === undefined) return [blocker(statement, keyword, 'unsupported directive')];
    const [, report, why] = rule;
    const isNamed = report === note && keyword.startsWith('vrrp_') && name !== undefined;
    return [report(statement, isNamed ? `${keyword} ${name}` : keyword, why)];
  });
}

/** Reports the unknown directives of the whole file, except inside `virtual_server` blocks. */
export function reviewFile(block: readonly Statement[]): readonly Remark[] {
  return [
    ...review(block, known.file),
    ...all({ block }, 'global_defs').flatMap((each) => review(each.block, known.global)),
    ...all({ block }, 'vrrp_sync_group').flatMap((each) => review(each.block, known.group)),
    ...all({ block }, 'vrrp_instance').flatMap(reviewInstance),
  ];
}

function reviewInstance(instance: Statement): readonly Remark[] {
  const link = valueIn(instance, 'interface');
  // A `track_interface` that names only the VIP's own interface needs no finding, because Holdfast
  // tracks that interface too.
  const tracksOwnLink = ({ words, block }: Statement): boolean =>
    words[0] === 'track_interface' && block.every((each) => each.words[0] === link);
  const inside = (keyword: string): readonly Statement[] =>
    all(instance, keyword).flatMap(({ block }) => block);
  const addresses = [...inside('virtual_ipaddress'), ...inside('virtual_ipaddress_excluded')];
  return [
    ...review(
      instance.block.filter((each) => !tracksOwnLink(each)),
      known.instance,
    ),
    // The finding does not quote the unknown word, which may be a password on a line of its own.
    ...inside('authentication')
      .filter(({ words }) => words[0] !== 'auth_type' && words[0] !== 'auth_pass')
      .map((each) => blocker(each, 'authentication', 'unsupported directive')),
    ...addresses.flatMap(reviewAddress),
  ];
}

function reviewAddress(entry: Statement): readonly Remark[] {
  const { words } = entry;
  for (let at = 1; at < words.length; at++) {
    const option = words[at] ?? '';
    if (['dev', 'label', 'brd', 'broadcast', 'scope', 'preferred_lft'].includes(option)) at++;
    else if (!['no_track', 'noprefixroute', 'nodad', '-nodad'].includes(option)) {
      return [blocker(entry, option, 'unsupported address option')];
    }
  }
  return [];
}
