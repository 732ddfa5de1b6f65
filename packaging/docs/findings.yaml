# The answer to "Can it wait?" for each code in src/cluster/findings. `make docs` puts it under the
# finding's heading in docs/reference/findings.md, so links are relative to docs/reference.
#
# Write for an operator who was paged at night. Begin with "Yes", "No" or "Only if", and then say
# what clients see meanwhile.

# Members
agent-stopped: >-
  Only if `status` on another member shows that the cluster still has a quorum. That member also shows what the loss of this host costs.
agent-unresponsive: >-
  Only if `status` on another member shows that the VIPs are served. A hung agent loses its lease, and the other members take over.
agent-excluded: >-
  Only if the other voters have a quorum. The cluster runs without this host until you [repair it](../guides/backup-restore.md#after-a-rollback).
agent-starting: >-
  Yes. It ends within seconds, when the agent hears from the leader.
member-joining: >-
  Yes. The cluster works as it did before this host joined. Do not count on this host as a spare yet.
member-removed: >-
  Yes, if the removal was intended. DOWN is only this host's view, so run `status` on a remaining member to see what clients get.
no-quorum: >-
  No. The control-plane VIP is down, and so are the VIPs of pools with `onQuorumLoss: release`. Other Service VIPs stay up, but no Service can get a new
  address. See [The VIP does not answer](../guides/troubleshooting.md#the-vip-does-not-answer).
recovery-possible: >-
  No, because it comes with [`no-quorum`](#no-quorum). But do not hurry into `recover`: first try to start the other voters. See
  [Recover from a lost quorum](../guides/backup-restore.md#recover-from-a-lost-quorum).
member-unreachable: >-
  Yes, for a few hours, as long as `status` does not also report [`no-quorum`](#no-quorum). Other members have taken over the VIPs. Restart no other voter
  meanwhile. See the [example](../guides/troubleshooting.md#a-voter-does-not-answer).
speakers-unreachable: >-
  Yes. Speakers do not vote. If a Service has no other member to go to, `status` also reports [`service-no-holder`](#service-no-holder).
leader-no-reply: >-
  Yes, but do not trust a HEALTHY that comes with it. Run `status` again.
too-few-voters: >-
  Yes. Nothing has failed. But a cluster of one or two voters does not survive the loss of a voter, and four survive no more failures than three.
no-spare-voter: >-
  Yes, for a few hours. Clients are served, but the next failure of a voter takes the control-plane VIP down. Restart no other voter until the missing one is back.
node-not-member: >-
  Yes. That Node cannot hold a VIP or vote, and clients are served by the members.
member-copied: >-
  Yes. The copy was noticed and takes no part, and the original member carries on. Reset the copy before the original next stops, so that it cannot take the original's place.
log-rolled-back: >-
  Only if the other voters have a quorum. This member's vote does not count until you [repair it](../guides/backup-restore.md#after-a-rollback).
certificate-expiring: >-
  Yes. The members accept each other's keys even after a certificate has expired. Find out why the automatic renewal has failed.
ca-expiring: >-
  Yes. Plan the [rotation](../design/security.md#rotating-the-ca) well before the date in the message.
worker-token-expiring: >-
  Yes, until the date in the message. After that date, workers no longer learn of changes to the list of API servers.
speaker-token-expiring: >-
  Yes. Speakers that have joined are not affected. Once the token has expired, a new worker cannot join.
certificate-invalid: >-
  Yes. The other members still accept that member by its key, so clients are not affected.
ca-not-installed: >-
  Yes, unless you are rotating the CA because its key was stolen. Clients are served, but the rotation is not complete.

# Hosts
fence-failed: >-
  Only if another member holds the VIPs, which the first line of `status` shows. This host cannot take them over in the next failure.
guard-missing: >-
  Yes. Clients are served, but the host has less protection against a second fault.
nft-unusable: >-
  Only if this host holds no VIP that needs UDP frontends or egress. Otherwise drain the member first. See
  [what stops working](../guides/troubleshooting.md#nft-crashes).
service-vip-answered-twice: >-
  No. Clients switch between the two hosts that answer, and their connections are reset when they do.
service-address-on-host: >-
  Yes, while the other program serves the Service. Holdfast takes the address only after it has left this host's interface.
kube-proxy-strict-arp: >-
  No. Clients can reach a node that does not hold the VIP. Their connections then break, or fail if that node has no pod of a `Local` Service.
conntrack-full: >-
  No. The kernel drops new connections while the table is full, and the holder does not give up its VIPs for that reason.
service-rp-filter: >-
  No, if the pool has clients in other subnets. Those clients get no answer from this holder.
service-bridge: >-
  No. Connections fail whenever kube-proxy chooses a pod on another node.
disk-unwritable: >-
  Yes, for a few hours, if the other voters are a quorum by themselves. Treat this voter as lost, and restart no agent. See the
  [example](../guides/troubleshooting.md#a-voters-disk-is-full).
host-unreadable: >-
  Yes. It only means that this run of the command could not examine the host.
clock-behind: >-
  Yes. The host can still hold VIPs. While it is the leader, no new member can join.
address-lost: >-
  Only if the other voters have a quorum without this member. The other members cannot reach it at the address that they know.
name-unresolved: >-
  Yes, if the name has resolved before, because the host keeps using the last answer. A name that has never resolved gets no traffic from this host.
hook-failed: >-
  No, if clients depend on the hook, as when it moves a provider's floating IP. The VIP has moved, but the hook's work may not have been done.
http-files-refused: >-
  Yes. It affects only this host's metrics, health endpoints and status page.

# VIPs, load balancing and routing
vip-not-held: >-
  No. Clients of that VIP get no answer, unless it uses ECMP and other members announce it. If there is no leader at all, `status` reports
  [`no-quorum`](#no-quorum) instead. See
  [The VIP does not answer](../guides/troubleshooting.md#the-vip-does-not-answer).
vip-not-announceable: >-
  Yes, for a few hours. Another member serves the VIP, but a failover cannot go to this voter.
vip-unreachable: >-
  No. What stops a member probably stops clients too. Test the VIP from a client, and move it with `holdfast transfer` if the test fails.
vip-given-up: >-
  Yes. Another member holds the VIP, and this host is now the last choice for it.
vip-flapping: >-
  No. Every failover interrupts new connections, and the cause is probably still there. See [The VIP keeps moving](../guides/troubleshooting.md#the-vip-keeps-moving).
vip-conflict: >-
  No. Some clients may be sending their packets to the other host. See the [example](../guides/troubleshooting.md#another-host-claims-the-vip).
vip-unmanaged: >-
  Only if no client runs on this host. The fence keeps the host from answering others, but its own processes, such as the kubelet, may not reach the holder.
vip-in-network-file: >-
  Yes, until this host reboots or reloads its network configuration. The finding then becomes [`vip-unmanaged`](#vip-unmanaged).
vip-in-tunnel: >-
  Only if no client comes through the tunnel. Such clients cannot reach the address.
vip-left-behind: >-
  Only if no client runs on this host. Its own processes may connect to the leftover address instead of the holder.
vip-name-changed: >-
  No, if clients use the name. They now go to another address, which Holdfast does not serve.
vip-without-frontend: >-
  Only if the API server on the holder is healthy. Nothing balances the port, so all clients go to that server, and they fail when it does.
first-api-server: >-
  Yes. This is the normal state between `holdfast init` and the installation of Kubernetes.
no-backend: >-
  No, unless the frontend is not in use yet. Its clients are refused.
all-backends-down: >-
  No. All clients of that frontend are refused. The fault is usually in the servers, so moving the VIP does not help.
backend-down: >-
  Yes, until working hours, if the remaining backends can carry the load. New connections go to them. Do not restart another backend until this one is
  back. See the [example](../guides/troubleshooting.md#one-api-server-is-down).
backend-degraded: >-
  No, if it lasts longer than a minute. Clients are sent to a server that fails its health check, usually because no server is healthy. See the
  [example](../guides/troubleshooting.md#the-api-servers-have-lost-etcd).
health-check-broken: >-
  Yes, while all backends are healthy. As the holder, this host would send clients to any backend that accepts TCP connections, even a broken one.
connections-denied: >-
  No. Clients may be served, but the agent cannot tell a broken backend from a healthy one, and the data path `proxy` cannot connect at all.
health-check-unauthorized: >-
  Yes, if kubectl works. The check cannot tell when an API server has lost its etcd, so that server would keep its clients.
api-certificate-expiring: >-
  Yes, until the date in the message. After that date, clients reject this API server.
api-certificate-name: >-
  Yes, if clients connect by a name that all the certificates have. Clients that use the missing name get x509 errors.
data-path-failing: >-
  No. Some or all clients of that frontend fail. See [Some connections fail](../guides/troubleshooting.md#some-connections-fail).
data-path-pending: >-
  Yes. It normally ends within seconds. Until then, this host refuses the clients of that frontend.
bgp-session: >-
  Only if each routed VIP is still announced through another session. See [Check the sessions](../guides/bgp.md#check-the-sessions).
bgp-no-gateway: >-
  Only if other members announce the routed VIPs. This host has no session with that peer.
bgp-peer-ignored: >-
  Yes. The peer in the spec stays in effect, and the BGPPeer's settings are not used.
lan-client-failing: >-
  Only if the leases have time left. An address is given up when its DHCP lease expires.
vip-unleased: >-
  No. No member may hold the VIP without a DHCP lease, so its clients get no answer.
dhcp-lease: >-
  Only if the message is about a renewal, and then until the lease expires. The address is given up at that time.
upnp-mapping: >-
  Only if no client comes from outside the gateway. Clients on your own network are not affected.

# Services
nothing-served: >-
  Yes. The set-up is not finished, so there are no clients yet.
no-pool: >-
  Yes. Services stay pending until there is a pool.
bgp-graceful-restart-off: >-
  Yes. The routes are announced. The router will not keep them while this agent restarts.
pool-exhausted: >-
  Yes. Services keep the addresses that they have. The next Service that needs this pool stays pending.
pool-deleted: >-
  Yes. The Services keep their addresses until you release the pool.
address-retained: >-
  Yes. The Services keep their addresses and are served, until you release them.
resource-refused: >-
  Yes. The previous version, if there is one, stays in effect. Only your change is missing.
controller-failing: >-
  Yes, while pods and Services do not change. The VIPs stay up, but Holdfast no longer learns of changes in Kubernetes. See the
  [example](../guides/troubleshooting.md#holdfast-cannot-reach-kubernetes).
service-status-conflict: >-
  Only if clients do not take the address from the Service's status. Tools such as external-dns do, and may publish the wrong one.
service-not-adopted: >-
  Yes, as long as the other load balancer serves the address. Do not stop that load balancer until this finding is gone.
other-load-balancer: >-
  Yes. This is the normal state during a [migration](../guides/metallb.md).
spread-not-applied: >-
  Yes. The Service is served, but by its holder alone.
service-ports-closed: >-
  Only if no client needs the ports that the finding names. The Service's first 1,024 ports work, and so do the others on a holder with `filterServicePorts: false`.
node-ambiguous: >-
  Yes, unless `status` also reports [`service-no-holder`](#service-no-holder). Once exactly one of the Nodes is ready, Holdfast uses that one.
kube-proxy-pod-range: >-
  Only if the verdict is HEALTHY. Otherwise, kube-proxy sends some clients of a `Local` Service to pods on other nodes, and those connections time out.
  With a routed VIP, with Cilium, or with `--no-avoid-dead-nodes`, the verdict stays HEALTHY, so check yourself whether clients in the pod range are served.
service-pending: >-
  Yes, unless someone is waiting for the new address. A Service that has an address keeps it, so no client has lost one. See
  [`EXTERNAL-IP` stays pending](../guides/troubleshooting.md#external-ip-stays-pending).
service-address-reserved: >-
  Yes. The address is not served meanwhile, but the [wait](addresses.md#remembered-addresses) ends by itself.
service-off-network: >-
  No, unless it clears within seconds, or clients still reach the address, as through a router. See [Delete a pool](../guides/pools.md#delete-a-pool).
service-address-lost: >-
  No. Clients that use the Service's former address no longer reach it.
service-no-holder: >-
  No, unless it clears within seconds, as it does after a move. Clients of that VIP get no answer. See
  [The Service has an address, but does not answer](../guides/troubleshooting.md#the-service-has-an-address-but-does-not-answer).
service-not-forwarded: >-
  No. Clients reach the holder, but not the pods, and there is no better node to move the VIP to. See
  [The Service has an address, but does not answer](../guides/troubleshooting.md#the-service-has-an-address-but-does-not-answer).
service-at-risk: >-
  Only if `holdfast service check` passes and your own clients work.
agent-outdated: >-
  Yes. The old agent keeps serving, but lacks the fixes of the new version. The package did not restart it, usually because another voter was off.
voter-versions-differ: >-
  Yes. Members of different versions work together, but new features stay off until you finish the [upgrade](../guides/upgrade.md).
speakers-older: >-
  Yes. Members of different versions work together. Finish the [upgrade](../guides/upgrade.md) when it suits you.
node-unreachable: >-
  Yes, if the message says that new connections avoid the node's pods, and your applications have replicas elsewhere. Otherwise some connections fail until
  Kubernetes notices. See the [example](../guides/troubleshooting.md#a-node-has-died).
service-silent: >-
  Only if a real client reaches the Service. Holdfast cannot tell a policy that drops its probes from pods that drop everything.
service-vip-conflict: >-
  No. Some clients may be sending their packets to the other host.
service-link-down: >-
  No, if the pool has clients on that link. Draining the member moves its VIPs to a member whose link works.
service-egress-failing: >-
  No, if a partner's firewall admits only the VIP. The pods on this host may be connecting out from another address.
service-gateway-failing: >-
  No, if the pool has clients in other subnets. Replies to them may leave through the wrong link, where a firewall can drop them.
service-gateway-silent: >-
  No, if this host holds a VIP of the pool and the pool has clients in other subnets. Replies to those clients go through that gateway.
service-gateway-setting: >-
  Only if clients in other subnets reach the pool's Services. Clients on the pool's own link do not need the gateway.
service-network: >-
  Yes. Clients are served, but `spread` is off, and a move of a VIP resets its connections. See [Network](requirements.md#network).
member-impaired: >-
  Yes. Other members serve its VIPs. If a VIP has nowhere else to go, `status` also reports [`service-not-forwarded`](#service-not-forwarded).
spread-member-left-out: >-
  Yes, if the pods on the other nodes can carry the load.
cordon-keeps-vips: >-
  Yes, until you stop that node. Its VIPs are still served.
cilium-table-unreadable: >-
  Yes, until you restart or upgrade the agents. Clients are served, but Service VIPs are not rebalanced. See [Cilium](../guides/cilium.md#what-works).
cilium-device-missing: >-
  Only if this host holds no VIP of that pool. Cilium does not forward the clients that arrive on that interface.
cannot-hold-services: >-
  Yes, while other members can hold the VIPs. A VIP that no member can hold is reported as [`service-no-holder`](#service-no-holder).
