# Descriptions for the reference pages and JSON Schemas, by field path. Types, ranges and defaults
# come from the zod schemas. `make docs` fails if a field is missing here or no longer exists.
cluster:
  apiVersion: Version of the document format.
  kind: Type of the document.
  metadata: Optional preconditions for `apply`.
  metadata.name: If set, must match the cluster's name.
  metadata.revision: Revision that this file is based on, as printed by `get spec`. `apply` fails if the spec has changed since.
  spec: The desired configuration.
  spec.timing: A [timing profile](../design/lease.md#timing) or explicit values. Shorter times fail over faster but tolerate less delay.
  spec.timing.heartbeat: Heartbeat interval, at most a third of `promise`.
  spec.timing.promise: How long a follower refuses to elect another leader after a heartbeat, from 100ms to 5s.
  spec.timing.jitter: Maximum random delay added to the election timeout, from 10ms to 5s.
  spec.memberRepair: How the leader [replaces failed members](../guides/member-repair.md).
  spec.memberRepair.enabled: With `false`, only commands demote or remove members.
  spec.memberRepair.delay: How long a member must be unreachable before it is replaced, from 1s to 1h.
  spec.vips: The [virtual IPs](../guides/vips.md). One member holds all of them.
  spec.vips[].address: IPv4 or IPv6 address without a prefix length. It cannot be a broadcast, multicast, loopback or link-local address, or a member's own.
  spec.vips[].interface: An [interface selector](../guides/vips.md#interface-selection). Defaults to the interface whose subnet contains the VIP.
  spec.vips[].onConflict: Whether to keep or release the VIP when a [non-member claims it](../guides/vips.md#address-conflicts).
  spec.vips[].announce: How the network learns the address. `arp` uses ARP or NDP, `bgp` the peers in `spec.bgp`, and `route` a kernel route for the host's routing daemon.
  spec.vips[].ecmp: Every ready member announces the address, instead of one holder. Requires `bgp` or `route`.
  spec.vips[].communities: BGP communities, standard (`65000:100`), large (`65000:1:2`) or well-known (`no-export`).
  spec.vips[].localPreference: BGP local preference, sent to iBGP peers. Defaults to 100.
  spec.vips[].med: BGP multi-exit discriminator.
  spec.vips[].dnsName: The [DNS name](../guides/vips.md#a-dns-name-as-the-vip) of this address. `status` warns if it resolves to another.
  spec.vips[].services: Services that [use its other ports](../guides/services.md#share-the-control-plane-vip), as `NAMESPACE/NAME`.
  spec.vips[].dhcp: The address is [leased by DHCP](../guides/dhcp.md), and is held only while the lease lasts. IPv4 only.
  spec.vips[].dhcp.clientId: Identifies the lease on the DHCP server. A MAC address, or 2 to 64 letters, digits, dots, colons and dashes.
  spec.pools: Addresses for Services of type LoadBalancer. Pools must not overlap.
  spec.pools[].name: Unique name of up to 63 letters, digits, dots, dashes and underscores.
  spec.pools[].addresses: CIDRs, ranges (`FIRST-LAST`) or single addresses, IPv4 or IPv6. IPv4 addresses ending in .0 or .255 are assigned only on request.
  spec.pools[].namespaces: Namespaces that may use the pool. Empty allows all, unless there are `namespaceSelectors`.
  spec.pools[].namespaceSelectors: Namespaces whose labels match one of these [selectors](../guides/pools.md#select-by-labels) may use the pool, in addition to `namespaces`.
  spec.pools[].namespaceSelectors[].matchLabels: Labels that must all have these values.
  spec.pools[].namespaceSelectors[].matchExpressions: Requirements that must all be met.
  spec.pools[].namespaceSelectors[].matchExpressions[].key: The label's key.
  spec.pools[].namespaceSelectors[].matchExpressions[].operator: How the label is compared with `values`.
  spec.pools[].namespaceSelectors[].matchExpressions[].values: Required for `In` and `NotIn`.
  spec.pools[].serviceSelectors: Only Services whose labels match one of these selectors may use the pool.
  spec.pools[].serviceSelectors[].matchLabels: Labels that must all have these values.
  spec.pools[].serviceSelectors[].matchExpressions: Requirements that must all be met.
  spec.pools[].serviceSelectors[].matchExpressions[].key: The label's key.
  spec.pools[].serviceSelectors[].matchExpressions[].operator: How the label is compared with `values`.
  spec.pools[].serviceSelectors[].matchExpressions[].values: Required for `In` and `NotIn`.
  spec.pools[].nodeSelectors: Only members whose Node matches one of these selectors hold or announce the pool's VIPs.
  spec.pools[].nodeSelectors[].matchLabels: Labels that must all have these values.
  spec.pools[].nodeSelectors[].matchExpressions: Requirements that must all be met.
  spec.pools[].nodeSelectors[].matchExpressions[].key: The label's key.
  spec.pools[].nodeSelectors[].matchExpressions[].operator: How the label is compared with `values`.
  spec.pools[].nodeSelectors[].matchExpressions[].values: Required for `In` and `NotIn`.
  spec.pools[].preferredNodeSelectors: Among the members that can hold a VIP, those whose Node has the highest sum of matching weights come first.
  spec.pools[].preferredNodeSelectors[].weight: Added to the score of each matching Node.
  spec.pools[].preferredNodeSelectors[].preference: A label selector for Nodes.
  spec.pools[].preferredNodeSelectors[].preference.matchLabels: Labels that must all have these values.
  spec.pools[].preferredNodeSelectors[].preference.matchExpressions: Requirements that must all be met.
  spec.pools[].preferredNodeSelectors[].preference.matchExpressions[].key: The label's key.
  spec.pools[].preferredNodeSelectors[].preference.matchExpressions[].operator: How the label is compared with `values`.
  spec.pools[].preferredNodeSelectors[].preference.matchExpressions[].values: Required for `In` and `NotIn`.
  spec.pools[].probe: "Test the nodes with [SYN and ARP probes](../guides/service-failover.md#nodes-that-cannot-forward). Turn it off on a network that learns IP locations from data packets."
  spec.pools[].egress: "Let the pods of a Service that asks for it [connect out](../guides/egress.md) from the pool's VIPs."
  spec.pools[].rebalance: "[Even out](../guides/service-failover.md#rebalancing) the pool's VIPs over the members automatically, where that interrupts nothing."
  spec.pools[].spread: "Spread the connections of Services with `externalTrafficPolicy: Local` over all nodes that have a ready endpoint."
  spec.pools[].shared: The role of this cluster for addresses that another cluster serves too. Services must request their address.
  spec.pools[].priority: Pools with a lower number are tried first, and pools without a priority last.
  spec.pools[].interface: An [interface selector](../guides/vips.md#interface-selection). Defaults to the interface whose subnet contains the address. With `none`, the pool only assigns addresses.
  spec.pools[].dhcp: Lease each address [by DHCP](../guides/dhcp.md), in place of `addresses`.
  spec.pools[].upnp: Allow annotated Services to have their ports [forwarded by the gateway](../guides/dhcp.md#port-forwarding-with-upnp).
  spec.pools[].onQuorumLoss: "`keep` serves the pool's VIPs [without a quorum](../guides/service-failover.md#without-a-quorum). `release` never has two holders, and applies if the field is absent. `pool add` and `migrate` write `keep`."
  spec.pools[].interfaces: Instead of `interface`, [several selectors](../guides/pools.md#interfaces). A holder answers on each of these interfaces that it has.
  spec.pools[].gateway: "The router on the pool's interface for [replies to routed clients](../guides/second-network.md), one for each IP family. Add the prefix length if the nodes have no address there."
  spec.pools[].autoAssign: If false, only Services that request the pool or one of its addresses use it.
  spec.pools[].announce: How the network learns the address. `arp` uses ARP or NDP, `bgp` the peers in `spec.bgp`, and `route` a kernel route for the host's routing daemon.
  spec.pools[].ecmp: Every ready member announces the address, instead of one holder. Requires `bgp` or `route`.
  spec.pools[].arp: One member also announces each address by ARP or NDP. Requires `bgp` or `route`.
  spec.pools[].peers: Names or addresses of the BGP peers that get the pool's routes. Empty for all.
  spec.pools[].communities: BGP communities, standard (`65000:100`), large (`65000:1:2`) or well-known (`no-export`).
  spec.pools[].localPreference: BGP local preference, sent to iBGP peers. Defaults to 100.
  spec.pools[].med: BGP multi-exit discriminator.
  spec.pools[].aggregationLength: Announces IPv4 [prefixes of this length](../guides/bgp.md#aggregated-routes) instead of host routes. Requires `bgp` and `ecmp`, and excludes `Local` Services.
  spec.pools[].aggregationLengthV6: The same for IPv6.
  spec.bgp: Settings of the built-in BGP announcer.
  spec.bgp.peers: The routers that members connect to. Witnesses connect to none.
  spec.bgp.peers[].name: Unique name by which pools can refer to the peer.
  spec.bgp.peers[].address: The router's IP address. `gateway` and `gateway6` stand for each host's IPv4 and IPv6 default gateway. A link-local address names its interface (`fe80::1%eth1`), and `interface:eth1` is the router on an unnumbered link.
  spec.bgp.peers[].port: The router's TCP port.
  spec.bgp.peers[].peerAs: The router's AS number.
  spec.bgp.peers[].localAs: The hosts' AS number. The session is iBGP if it equals `peerAs`.
  spec.bgp.peers[].hosts: Names of the members that connect to this peer. Empty for all, unless there are `nodeSelectors`.
  spec.bgp.peers[].nodeSelectors: Members whose Node matches one of these selectors connect to this peer, in addition to those in `hosts`.
  spec.bgp.peers[].nodeSelectors[].matchLabels: Labels that must all have these values.
  spec.bgp.peers[].nodeSelectors[].matchExpressions: Requirements that must all be met.
  spec.bgp.peers[].nodeSelectors[].matchExpressions[].key: The label's key.
  spec.bgp.peers[].nodeSelectors[].matchExpressions[].operator: How the label is compared with `values`.
  spec.bgp.peers[].nodeSelectors[].matchExpressions[].values: Required for `In` and `NotIn`.
  spec.bgp.peers[].gracefulRestart: The router keeps this host's routes for up to 60 s while its agent restarts (RFC 4724). It stays off if the peer receives anything but ECMP pools.
  spec.bgp.peers[].multihop: Allows a peer that is not on a connected subnet.
  spec.bgp.peers[].holdTime: Proposed hold time, from 3s to 1h.
  spec.bgp.peers[].families: The address families to announce to this peer, `ipv4` or `ipv6`. Defaults to both.
  spec.bgp.peers[].sourceAddress: Local address of the session. Requires exactly one name in `hosts`.
  spec.bgp.peers[].routerId: BGP identifier. Defaults to an IPv4 address of the host. Requires exactly one name in `hosts`.
  spec.bgp.peers[].passwordFile: File on each host that contains the TCP MD5 password. Only the path is replicated.
  spec.bgp.peers[].bfd: Enables BFD. Write `{}` for the defaults.
  spec.bgp.peers[].bfd.interval: Time between BFD packets.
  spec.bgp.peers[].bfd.multiplier: Number of missed packets after which the session is down.
  spec.routes: The kernel routes of VIPs and pools whose `announce` is `route`.
  spec.routes.table: Routing table number. 254 is the main table.
  spec.routes.protocol: Protocol number that marks the routes.
  spec.frontends: The [load-balanced](../guides/load-balancing.md) ports.
  spec.frontends[].name: Unique name of up to 63 letters, digits, dots, dashes and underscores.
  spec.frontends[].vip: One of the addresses in `spec.vips`.
  spec.frontends[].port: Port that clients connect to.
  spec.frontends[].protocol: Transport protocol.
  spec.frontends[].dataPath: How traffic is [forwarded](../guides/load-balancing.md#choose-a-data-path).
  spec.frontends[].scheduler: How a backend is [chosen](../guides/load-balancing.md#schedulers) for a new connection.
  spec.frontends[].prefer: With `local`, the holder's own backend gets all new connections while it is eligible.
  spec.frontends[].proxyProtocol: Sends the client's address to backends in a [PROXY protocol](../guides/load-balancing.md#proxy-protocol) header. Requires TCP and the `auto` or `proxy` data path.
  spec.frontends[].allowedSources: Addresses and CIDRs of the [only clients to serve](../guides/load-balancing.md#restrict-clients). Without it, all are served.
  spec.frontends[].backends: The servers behind this frontend.
  spec.frontends[].backends.members: Makes every member except witnesses and speakers a backend.
  spec.frontends[].backends.members.port: Port of the server on each member.
  spec.frontends[].backends.drainedMembers: Names of members whose backends get no new connections. Requires `members`.
  spec.frontends[].backends.static: Backends listed by address.
  spec.frontends[].backends.static[].address: IP address or [DNS name](../guides/operations.md#use-dns-names) of the backend.
  spec.frontends[].backends.static[].port: Port of the backend.
  spec.frontends[].backends.static[].weight: Relative share of connections, for schedulers that use weights.
  spec.frontends[].backends.static[].draining: Sends no new connections to this backend.
  spec.frontends[].backends.static[].mode: NAT (`masquerade`) or [direct server return](../guides/load-balancing.md#ipvs), which requires the `ipvs` data path and the frontend's port.
  spec.frontends[].backends.static[].backup: Makes this a [backup server](../guides/load-balancing.md#backup-servers), used only while no other backend is available.
  spec.frontends[].backends.allBackups: Balances across all healthy backup servers instead of using the first.
  spec.frontends[].healthCheck: How each member [probes the backends](../guides/load-balancing.md#health-checks).
  spec.frontends[].healthCheck.type: Probe type. `tcp` only connects, and `none` treats all backends as up. Defaults to `https`, or to `none` for UDP frontends, which cannot use `http` or `https`.
  spec.frontends[].healthCheck.port: Port to probe instead of each backend's own.
  spec.frontends[].healthCheck.proxyProtocol: Whether probes send the frontend's PROXY protocol header. By default they do, unless `port` is set.
  spec.frontends[].healthCheck.path: Request path for `http` and `https`. Defaults to the Kubernetes `/readyz` check.
  spec.frontends[].healthCheck.interval: Time between probes.
  spec.frontends[].healthCheck.timeout: Time after which a probe fails.
  spec.frontends[].healthCheck.rise: Consecutive successes that mark a backend up.
  spec.frontends[].healthCheck.fall: Consecutive failures that mark a backend down.
  spec.frontends[].healthCheck.expectStatus: HTTP status of a healthy backend. Defaults to 200.
  spec.frontends[].healthCheck.caFile: Absolute path, on each member, of the PEM CA bundle that verifies `https` backends. Cannot be combined with `trust`.
  spec.frontends[].healthCheck.trust: With `system`, verifies `https` backends against the host's trust store. Without that or `caFile`, certificates are not verified.
  spec.frontends[].healthCheck.host: The `Host` header of an `http` or `https` check. Defaults to the backend's address and port.
  spec.frontends[].healthCheck.serverName: Name for SNI and certificate verification. Defaults to `host`, or else the backend's address.
  spec.frontends[].healthCheck.certFile: Absolute path, on each member, of a PEM client certificate for probes. Requires `keyFile`, a verified backend and TLS 1.3.
  spec.frontends[].healthCheck.keyFile: Absolute path, on each member, of the PEM private key for `certFile`.
  spec.frontends[].healthCheck.tokenFile: Absolute path, on each member, of a file that contains a bearer token for probes. Requires a verified backend.
  spec.frontends[].http: Settings for the `http` data path only.
  spec.frontends[].http.tls: Terminates TLS. Without it, clients use plain HTTP.
  spec.frontends[].http.tls.certFile: Absolute path of the PEM certificate on each member.
  spec.frontends[].http.tls.keyFile: Absolute path of the PEM private key on each member.
  spec.frontends[].http.backendTls: Connects to backends with TLS. Requires either `caFile` or `trust`.
  spec.frontends[].http.backendTls.caFile: Absolute path, on each member, of the PEM CA bundle that verifies backends.
  spec.frontends[].http.backendTls.trust: Verifies backends against the host's trust store (`system`), or not at all (`none`).
  spec.frontends[].http.backendTls.serverName: Name for SNI and certificate verification. Defaults to the backend's address.
  spec.frontends[].http.terminateKubernetesApi: Allows this data path in front of the Kubernetes API, where it breaks client-certificate authentication.
agent:
  apiVersion: Version of the document format.
  kind: Type of the document.
  node: This member's identity. Do not edit it.
  node.id: ID generated by `init` or `join`.
  node.name: Name of the member, from `--name` or the host name.
  cluster: The cluster's identity. Do not edit it.
  cluster.id: ID generated by `init`.
  cluster.name: Name of the cluster, from `--cluster-name`.
  role: Role that this member joined with. A [witness](../guides/roles.md#add-a-witness) votes but never holds a VIP. A speaker never votes and holds only Service VIPs.
  listen: Address (`HOST:PORT`) on which the agent accepts members and joining hosts.
  advertise: Address (`HOST:PORT`) at which other members reach this one. The host may be a DNS name.
  http: The listener for [metrics, health endpoints](../guides/monitoring.md) and the status page.
  http.listen: Address (`HOST:PORT`) to listen on. The port must differ from that of `listen`.
  http.tls: Serves HTTPS. The files are reloaded when they change.
  http.tls.certificate: Absolute path of the PEM certificate.
  http.tls.key: Absolute path of the PEM private key.
  http.tls.clientCa: Absolute path of a PEM CA whose client certificates grant access.
  http.tokenFile: Absolute path of a file with a token that [grants access](../guides/monitoring.md#tls-and-authentication). Requires `tls` except on loopback.
  interface: An [interface selector](../guides/vips.md#interface-selection) for all VIPs on this host. Overrides a VIP's `interface` in the spec, but not a pool's. Not allowed on a witness.
  interfaces: Interface selectors by VIP address. Overrides `interface`. Not allowed on a witness.
  preemptDelaySeconds: How long a [higher-priority member](../guides/operations.md#prefer-a-host) must be eligible before this one hands over to it.
  filterServicePorts: With `false`, Service VIPs on this host also admit the [ports that no Service lists](../guides/services.md#ports-that-a-service-does-not-list). The default is `true`.
  arpRateLimit: The [ARP packets per second](../guides/vips.md#arp-rate-limits) that this host's switch ports allow. With it, even a failover waits rather than exceed them.
  hooks: Programs to [run when this host acquires or releases a VIP](../guides/hooks.md).
  hooks.acquire: Runs after this host has acquired a VIP.
  hooks.acquire.command: Absolute path of the program, then its arguments. No shell is used.
  hooks.acquire.timeoutSeconds: Time after which an attempt is killed.
  hooks.acquire.retries: How often a failed hook is retried. By default, until it succeeds.
  hooks.release: Runs after this host has released a VIP.
  hooks.release.command: Absolute path of the program, then its arguments. No shell is used.
  hooks.release.timeoutSeconds: Time after which an attempt is killed.
  hooks.release.retries: How often a failed hook is retried. By default, twice.
  log: Logging settings.
  log.level: Minimum severity that is logged.
  log.format: Format of log lines.
