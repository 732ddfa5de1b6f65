# Alerts for Prometheus: each says what is wrong, and in `runbook` what to do. Name this file under
# `rule_files`; for the Prometheus Operator, its groups are the `spec` of a PrometheusRule.
#
# Clusters are told apart by `job`, which has to contain "holdfast", and by a label `cluster` where
# the targets have one. One cause is one alert: what follows from it stays silent.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastSilent
        expr: max by (job, cluster) (up{job=~".*holdfast.*"}) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No agent of {{ $labels.job }} answers Prometheus
          runbook: >-
            Look at `systemctl status holdfast` on the control-plane hosts, and start what is down.
            Where the agents run, Prometheus does not get to them: see `http.listen` in their
            agent.yaml, and the firewall in between.

      - alert: HoldfastAddressHeldByNobody
        expr: max by (job, cluster, vip) (holdfast_vip_held) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No host holds {{ $labels.vip }}, and nothing answers there
          runbook: >-
            Run `holdfast status` on a control-plane host: its first line says why, and what to do.
            Mostly too few agents run or reach each other: start those that are down.

      - alert: HoldfastAddressNotReached
        expr: |
          max by (job, cluster, vip) (holdfast_vip_reached) == 0
            and on (job, cluster, vip) max by (job, cluster, vip) (holdfast_vip_held) == 1
            unless on (job, cluster) max by (job, cluster, frontend) (holdfast_frontend_up) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A host holds {{ $labels.vip }}, and no other member gets through to it
          runbook: >-
            Run `holdfast status` on the holder: it says what the others see instead. Look between
            the hosts for port security, ARP suppression, a wrong VLAN or a firewall;
            `holdfast transfer` moves the address to another host meanwhile.

      - alert: HoldfastNoBackend
        expr: |
          max by (job, cluster, frontend) (
            holdfast_frontend_up == 0
              and on (job, instance) holdfast_is_leader == 1
              unless on (job, instance) holdfast_awaits_first_server == 1
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No backend of {{ $labels.frontend }} answers, and its clients are refused
          runbook: >-
            Run `holdfast status`: it says why each of them fails its check. For API servers look at
            `crictl ps -a --name kube-apiserver` and its log on their hosts: mostly etcd has lost its
            quorum, a disk is full, or certificates have expired.

      - alert: HoldfastBackendDown
        expr: |
          max by (job, cluster, frontend, backend) (
            holdfast_backend_state{state="down"} == 1
              and on (job, instance) holdfast_is_leader == 1
              unless on (job, instance, frontend) holdfast_frontend_up == 0
              unless on (job, instance, backend)
                label_replace(holdfast_member_reachable == 0, "backend", "$1", "member", "(.*)")
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The backend {{ $labels.backend }} of {{ $labels.frontend }} is down
          runbook: >-
            Run `holdfast status`: it says why it fails its check. Mend the server on that host;
            `holdfast backend remove` or `holdfast member remove` where it is gone for good.

      - alert: HoldfastBackendCheckFailing
        expr: |
          max by (job, cluster, frontend, backend, check) (
            holdfast_backend_check_failing{check!~"shutdown|etcd-readiness"} == 1
              and on (job, instance) holdfast_is_leader == 1
          )
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Backend {{ $labels.backend }} of {{ $labels.frontend }} fails its {{ $labels.check }} check
          runbook: >-
            Run `holdfast status`, and read the API server's log on that host for the cause. If all
            backends fail the etcd check, etcd has lost its quorum; if one does, check its etcd member.

      - alert: HoldfastQuorumAtRisk
        expr: |
          max by (job, cluster, member) (
            holdfast_member_reachable{role!="learner"} == 0
              and on (job, instance) holdfast_spare_voters == 0
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Without {{ $labels.member }}, the next failure takes the address away
          runbook: >-
            Leave the other hosts alone until {{ $labels.member }} is back: see to its power, its
            network and `systemctl status holdfast` there. If it is lost for good, run `holdfast
            token create --print-join-command`, and what that prints with `--replace
            {{ $labels.member }}` on a new host.

      - alert: HoldfastMemberMissing
        expr: |
          max by (job, cluster, member) (
            holdfast_member_reachable == 0 and on (job, instance) holdfast_spare_voters > 0
              or holdfast_member_reachable{role="learner"} == 0
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The leader does not hear {{ $labels.member }}, and the cluster bears it
          runbook: >-
            See to its power, its network and `systemctl status holdfast` there. If it is lost for
            good, run `holdfast member remove {{ $labels.member }}`.

      # Those left out look after the agent: without them the address is guarded as well.
      - alert: HoldfastGuardMissing
        expr: holdfast_guard_up{guard!~"arp-announce|real-time|fence-watchdog"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lacks a guard: {{ $labels.guard }}"
          runbook: >-
            Run `holdfast status` on that host: it says what follows from it, and the cure.

      - alert: HoldfastAddressContested
        expr: holdfast_vip_contested == 1 or increase(holdfast_vip_conflicts_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Somebody else claims an address of {{ $labels.instance }}
          runbook: >-
            Run `holdfast status` on that host, or `journalctl -u holdfast -g vip.conflict`: they name
            the other's MAC address, or the file that sets it. Take the address from there.

      - alert: HoldfastAddressMoves
        expr: max by (job, cluster) (increase(holdfast_leader_changes_total[1h])) > 5
        labels:
          severity: warning
        annotations:
          summary: The address has moved {{ $value | printf "%.0f" }} times within an hour
          runbook: >-
            Run `holdfast status`: it lists the last moves. On a host that lost the address,
            `journalctl -u holdfast -g vip.withdrawn` says why. `holdfast member drain NAME` keeps it
            away from a host in trouble until that is mended.

      - alert: HoldfastCertificateEnds
        expr: holdfast_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}
          runbook: >-
            It should have renewed itself months ago: run `holdfast cert renew` on that host, which
            says why it cannot.
