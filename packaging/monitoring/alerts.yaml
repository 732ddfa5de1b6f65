# Prometheus alerting rules. List this file under `rule_files`; with the Prometheus Operator, put
# its groups in the `spec` of a PrometheusRule.
#
# Clusters are identified by `job`, which must contain "holdfast", and an optional `cluster` label.
# One cause raises one specific alert: those for its consequences are suppressed. HoldfastDegraded
# fires in addition, for every finding that changes the verdict of `holdfast status`. The other
# findings raise HoldfastAdvice.
#
# The leader's health checks decide where clients go. If Prometheus cannot scrape the leader, the
# alerts about backends use the checks of the members that follow it.
#
# The annotation `manual` names the section of the manual that says whether the alert can wait.
# The packages install the manual in /usr/share/doc/holdfast.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastSilent
        expr: max by (job, cluster) (up{job=~".*holdfast.*"}) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape any agent of {{ $labels.job }}
          manual: docs/reference/findings.md#agent-stopped
          runbook: >-
            Check `systemctl status holdfast` on the control-plane hosts and start any
            stopped agent. If the agents are running, check `http.listen` in their
            agent.yaml and the firewall.

      # If the leader cannot reach that member either, HoldfastMemberMissing or HoldfastQuorumAtRisk
      # fires instead. The target's last scrape says which member it is.
      - alert: HoldfastTargetDown
        expr: |
          up{job=~".*holdfast.*"} == 0
            and on (job, cluster) up == 1
            unless on (job, cluster, instance) (
              label_replace(last_over_time(holdfast_build_info[1d]), "member", "$1", "node", "(.*)")
                and on (job, cluster, member) holdfast_member_reachable == 0
            )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape the agent at {{ $labels.instance }}
          manual: docs/reference/findings.md#agent-stopped
          runbook: >-
            Check `systemctl status holdfast` on that host. If the agent is running, check
            `http.listen` in its agent.yaml and the firewall. Some faults of that host raise no
            alert meanwhile.

      # Only the leader reports a VIP as held. If Prometheus cannot scrape the leader, the VIP counts
      # as up while other members still follow a leader, unless they all fail to reach the VIP.
      - alert: HoldfastAddressHeldByNobody
        expr: |
          max by (job, cluster, vip) (holdfast_vip_held) == 0
            unless on (job, cluster, vip) (
              holdfast_vip_held
                and on (job, instance) holdfast_has_leader == 1
                unless on (job, cluster) holdfast_is_leader == 1
                unless on (job, cluster, vip) max by (job, cluster, vip) (holdfast_vip_reached) == 0
            )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The VIP {{ $labels.vip }} is down because no host holds it
          manual: docs/reference/findings.md#vip-not-held
          runbook: >-
            Run `holdfast status` on a control-plane host for the cause. Usually the quorum
            is lost: start the stopped agents and check that they can reach each other.

      - alert: HoldfastAddressNotReached
        expr: |
          max by (job, cluster, vip) (holdfast_vip_reached) == 0
            and on (job, cluster, vip) max by (job, cluster, vip) (holdfast_vip_held) == 1
            unless on (job, cluster) max by (job, cluster, frontend) (holdfast_frontend_up) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The VIP {{ $labels.vip }} is held, but no other member can reach it
          manual: docs/reference/findings.md#vip-unreachable
          runbook: >-
            Run `holdfast status` on the holder to see what the other members report. Check
            for port security, ARP suppression, a wrong VLAN or a firewall. Meanwhile,
            `holdfast transfer` moves the VIP to another host.

      - alert: HoldfastNoBackend
        expr: |
          max by (job, cluster, frontend) (
            holdfast_frontend_up
              and on (job, instance) (
                holdfast_is_leader == 1
                  or holdfast_has_leader == 1 unless on (job, cluster) holdfast_is_leader == 1
              )
              unless on (job, instance) holdfast_awaits_first_server == 1
          ) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: All backends of {{ $labels.frontend }} are down, and clients are refused
          manual: docs/reference/findings.md#all-backends-down
          runbook: >-
            Run `holdfast status` to see why each health check fails. For API servers, check
            `crictl ps -a --name kube-apiserver` and the container logs. Common causes are a
            lost etcd quorum, a full disk and expired certificates.

      - alert: HoldfastBackendDown
        expr: |
          max by (job, cluster, frontend, backend) (
            holdfast_backend_state{state="down"} == 1
              and on (job, instance) (
                holdfast_is_leader == 1
                  or holdfast_has_leader == 1 unless on (job, cluster) holdfast_is_leader == 1
              )
              unless on (job, instance, frontend) holdfast_frontend_up == 0
              unless on (job, instance, backend)
                label_replace(holdfast_member_reachable == 0, "backend", "$1", "member", "(.*)")
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The backend {{ $labels.backend }} of {{ $labels.frontend }} is down
          manual: docs/reference/findings.md#backend-down
          runbook: >-
            Run `holdfast status` to see why its health check fails, and fix the server. If it is
            permanently gone, use `holdfast backend remove` or `holdfast member remove`.

      - alert: HoldfastBackendCheckFailing
        expr: |
          max by (job, cluster, frontend, backend, check) (
            holdfast_backend_check_failing{check!~"shutdown|etcd-readiness"} == 1
              and on (job, instance) (
                holdfast_is_leader == 1
                  or holdfast_has_leader == 1 unless on (job, cluster) holdfast_is_leader == 1
              )
          )
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Backend {{ $labels.backend }} of {{ $labels.frontend }} fails its {{ $labels.check }} check
          manual: docs/reference/findings.md#backend-degraded
          runbook: >-
            Run `holdfast status`, and read the API server's log on that host for the cause. If all
            backends fail the etcd check, etcd has lost its quorum; if one does, check its etcd member.

      - alert: HoldfastServiceVipDown
        expr: |
          max by (job, cluster) (
            holdfast_service_vips{state=~"no-holder|not-forwarded"} > 0
              and on (job, instance) holdfast_has_leader == 1
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: At least one Service VIP has no holder that forwards its traffic
          manual: docs/reference/findings.md#service-no-holder
          runbook: >-
            `holdfast service list` shows the affected Services and the reason for each.

      - alert: HoldfastServiceVipAtRisk
        expr: |
          max by (job, cluster) (
            holdfast_service_vips_at_risk > 0 and on (job, instance) holdfast_has_leader == 1
          )
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Some connections to a Service VIP fail or may fail, although it has a holder
          manual: docs/reference/findings.md#service-at-risk
          runbook: >-
            `holdfast status` names the Services, and the node that is dead or whose kube-proxy has stopped.

      - alert: HoldfastServiceAddressLost
        expr: |
          max by (job, cluster) (
            holdfast_services_lost > 0 and on (job, instance) holdfast_has_leader == 1
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: At least one Service has lost its address
          manual: docs/reference/findings.md#service-address-lost
          runbook: >-
            `holdfast status` shows which, and why.

      - alert: HoldfastServicePending
        expr: |
          max by (job, cluster) (
            holdfast_services_pending > 0 and on (job, instance) holdfast_has_leader == 1
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: At least one Service cannot get an address
          manual: docs/reference/findings.md#service-pending
          runbook: >-
            `holdfast status` shows which, and why.

      # Each pool has its own alert, so that one for a single Service can be silenced alone.
      - alert: HoldfastPoolFull
        expr: |
          max by (job, cluster, pool) (
            holdfast_pool_allocated_addresses >= holdfast_pool_addresses
              and on (job, instance) holdfast_findings{code="pool-exhausted"}
          )
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The pool {{ $labels.pool }} has no free address
          manual: docs/reference/findings.md#pool-exhausted
          runbook: >-
            `holdfast service list` shows who uses its addresses. Enlarge the pool, or silence
            this alert for it if it is meant to be full.

      - alert: HoldfastResourceRefused
        expr: |
          max by (job, cluster) (
            holdfast_resources_refused > 0 and on (job, instance) holdfast_has_leader == 1
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: At least one pool or BGP peer resource is refused
          manual: docs/reference/findings.md#resource-refused
          runbook: >-
            `holdfast status` shows which, and why.

      - alert: HoldfastBgpSessionDown
        expr: holdfast_bgp_session_up == 0 or holdfast_bfd_session_up == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The BGP or BFD session of {{ $labels.instance }} with {{ $labels.peer }} is down
          description: >-
            Reason: {{ with printf "holdfast_bgp_session_down_reason{job=%q,instance=%q,peer=%q}"
            $labels.job $labels.instance $labels.peer | query }}{{ . | first | label "reason" }}{{ else }}bfd-down{{ end }}
          manual: docs/reference/findings.md#bgp-session
          runbook: >-
            `holdfast bgp status` shows the reason and the remedy.

      - alert: HoldfastQuorumAtRisk
        expr: |
          max by (job, cluster, member) (
            holdfast_member_reachable{role!~"learner|speaker"} == 0
              and on (job, instance) holdfast_spare_voters == 0
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.member }} is unreachable, and one more failure takes the VIP down
          manual: docs/reference/findings.md#no-spare-voter
          runbook: >-
            Do not restart other hosts. Check power, network and `systemctl status holdfast`
            on {{ $labels.member }}. If it is permanently lost, run `holdfast token create
            --print-join-command`, then run the printed command on a new host with
            `--replace {{ $labels.member }}`.

      - alert: HoldfastMemberMissing
        expr: |
          max by (job, cluster, member) (
            holdfast_member_reachable == 0 and on (job, instance) holdfast_spare_voters > 0
              or holdfast_member_reachable{role=~"learner|speaker"} == 0
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.member }} is unreachable from the leader
          manual: docs/reference/findings.md#member-unreachable
          runbook: >-
            Check power, network and `systemctl status holdfast` on that host. If it is
            permanently lost, run `holdfast member remove {{ $labels.member }}`.

      # The excluded guards do not affect fencing. Without eBPF, fence-ebpf fires for fence-arp.
      - alert: HoldfastGuardMissing
        expr: holdfast_guard_up{guard!~"fence-arp|arp-announce|real-time|fence-watchdog"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The guard {{ $labels.guard }} is missing on {{ $labels.instance }}
          manual: docs/reference/findings.md#guard-missing
          runbook: >-
            Run `holdfast status` on that host for the impact and the remedy.

      - alert: HoldfastAddressContested
        expr: holdfast_vip_contested == 1 or increase(holdfast_vip_conflicts_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Address conflict for a VIP on {{ $labels.instance }}
          manual: docs/reference/findings.md#vip-conflict
          runbook: >-
            Run `holdfast status` or `journalctl -u holdfast -g vip.conflict` on that host
            to find the conflicting MAC address or configuration file, and remove the VIP
            there.

      - alert: HoldfastAddressMoves
        expr: max by (job, cluster) (increase(holdfast_leader_changes_total[1h])) > 5
        labels:
          severity: warning
        annotations:
          summary: The VIP moved {{ $value | printf "%.0f" }} times in the last hour
          manual: docs/reference/findings.md#vip-flapping
          runbook: >-
            Run `holdfast events` for the reason of each move. `holdfast member drain NAME`
            keeps the VIP off an unstable host until it is fixed.

      - alert: HoldfastCertificateEnds
        expr: holdfast_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          manual: docs/reference/findings.md#certificate-expiring
          runbook: >-
            Automatic renewal has failed. Run `holdfast cert renew` on that host to retry
            and see the error.

      - alert: HoldfastDegraded
        expr: max by (job, cluster, code) (holdfast_findings{severity=~"degraded|down"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The verdict is DEGRADED or DOWN because of {{ $labels.code }}
          description: >-
            Reported by {{ with printf "holdfast_findings{job=%q,cluster=%q,code=%q}"
            $labels.job $labels.cluster $labels.code | query }}{{ . | first | label "instance" }}{{ end }}
          manual: docs/reference/findings.md#{{ $labels.code }}
          runbook: >-
            Run `holdfast status` on the reporting host for the details and the remedy.

      # The excluded findings have an alert of their own, or describe a set-up that may be intended.
      - alert: HoldfastAdvice
        expr: |
          max by (job, cluster, code) (
            holdfast_findings{
              severity!~"degraded|down",
              code!~"certificate-expiring|no-spare-voter|pool-exhausted",
              code!~"recovery-possible|service-pending|speakers-unreachable",
              code!~"first-api-server|no-pool|nothing-served|other-load-balancer|too-few-voters"
            }
          ) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The finding {{ $labels.code }} needs attention
          description: >-
            Reported by {{ with printf "holdfast_findings{job=%q,cluster=%q,code=%q}"
            $labels.job $labels.cluster $labels.code | query }}{{ . | first | label "instance" }}{{ end }}
          manual: docs/reference/findings.md#{{ $labels.code }}
          runbook: >-
            Run `holdfast status` on the reporting host for the details and the remedy.
