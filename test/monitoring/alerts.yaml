# What the alerts make of time, played by promtool: how long each of them waits, what a planned
# restart may take, and which clusters it means. That they see what they should, the lab shows.
rule_files:
  - ../../packaging/monitoring/alerts.yaml
evaluation_interval: 1m

tests:
  - name: the address moves to another host, which is asked a minute later
    interval: 1m
    input_series:
      - series: holdfast_vip_held{job="holdfast", instance="n1", vip="10.0.0.100"}
        values: 1x5 stale
      - series: holdfast_vip_held{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 0x6 1x10
      - series: holdfast_leader_changes_total{job="holdfast", instance="n2"}
        values: 0x6 1x10
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[15m])
        eval_time: 15m

  - name: nobody holds one of two addresses, in one of two clusters
    interval: 1m
    input_series:
      - series: holdfast_vip_held{job="holdfast", cluster="a", instance="a1", vip="10.0.0.100"}
        values: 0x10
      - series: holdfast_vip_held{job="holdfast", cluster="a", instance="a1", vip="fd00::100"}
        values: 1x10
      - series: holdfast_vip_held{job="holdfast", cluster="b", instance="b1", vip="10.0.0.100"}
        values: 1x10
    promql_expr_test:
      - expr: count by (alertname, cluster, vip) (ALERTS{alertstate="firing"})
        eval_time: 30s
      - expr: count by (alertname, cluster, vip) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - labels: '{alertname="HoldfastAddressHeldByNobody", cluster="a", vip="10.0.0.100"}'
            value: 1

  - name: no agent answers any more, and one of another job does
    interval: 1m
    input_series:
      - series: up{job="holdfast", instance="n1"}
        values: 1 1 0x10
      - series: up{job="holdfast", instance="n2"}
        values: 0x12
      - series: up{job="node", instance="n1"}
        values: 0x12
      - series: holdfast_vip_held{job="holdfast", instance="n1", vip="10.0.0.100"}
        values: 1 1 stale
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 3m
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - labels: '{alertname="HoldfastSilent", job="holdfast"}'
            value: 1

  - name: one host of five is off, with its API server
    interval: 1m
    input_series:
      - series: holdfast_is_leader{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_spare_voters{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_member_reachable{job="holdfast", instance="n1", member="n1", role="voter"}
        values: 1x20
      - series: holdfast_member_reachable{job="holdfast", instance="n1", member="n2", role="voter"}
        values: 0x20
      - series: holdfast_frontend_up{job="holdfast", instance="n1", frontend="api"}
        values: 1x20
      - series: holdfast_backend_state{job="holdfast", instance="n1", frontend="api", backend="n2", state="down"}
        values: 1x20
    promql_expr_test:
      - expr: count by (alertname, member) (ALERTS{alertstate="firing"})
        eval_time: 9m
      - expr: count by (alertname, member) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="HoldfastMemberMissing", member="n2"}'
            value: 1

  - name: a lost address alerts before a pending Service or a refused resource
    interval: 1m
    input_series:
      - series: holdfast_has_leader{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_services_lost{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_services_pending{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_resources_refused{job="holdfast", instance="n1"}
        values: 1x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="HoldfastServiceAddressLost"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="HoldfastServiceAddressLost"}'
            value: 1
          - labels: '{alertname="HoldfastServicePending"}'
            value: 1
          - labels: '{alertname="HoldfastResourceRefused"}'
            value: 1

  - name: the only speaker with an endpoint is down, which does not endanger the quorum
    interval: 1m
    input_series:
      - series: holdfast_has_leader{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_spare_voters{job="holdfast", instance="n1"}
        values: 0x20
      - series: holdfast_member_reachable{job="holdfast", instance="n1", member="w1", role="speaker"}
        values: 0x20
      - series: holdfast_service_vips{job="holdfast", instance="n1", state="no-holder"}
        values: 1x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="HoldfastServiceVipDown"}'
            value: 1

  - name: every kube-proxy has stopped, and its rules still forward
    interval: 1m
    input_series:
      - series: holdfast_has_leader{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_service_vips_at_risk{job="holdfast", instance="n1"}
        values: 3x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="HoldfastServiceVipAtRisk"}'
            value: 1

  - name: one of two hosts is off; the second was never to vote
    interval: 1m
    input_series:
      - series: holdfast_spare_voters{job="holdfast", instance="n1"}
        values: 0x20
      - series: holdfast_member_reachable{job="holdfast", instance="n1", member="n1", role="voter"}
        values: 1x20
      - series: holdfast_member_reachable{job="holdfast", instance="n1", member="n2", role="learner"}
        values: 0x20
    promql_expr_test:
      - expr: count by (alertname, member) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="HoldfastMemberMissing", member="n2"}'
            value: 1

  - name: no API server was there yet, and there is nobody to wait for
    interval: 1m
    input_series:
      - series: holdfast_is_leader{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_awaits_first_server{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_frontend_up{job="holdfast", instance="n1", frontend="api"}
        values: 0x20
      - series: holdfast_backend_state{job="holdfast", instance="n1", frontend="api", backend="n1", state="down"}
        values: 1x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m

  - name: five hosts are upgraded, and later one restarts again and again
    interval: 1m
    input_series:
      - series: holdfast_leader_changes_total{job="holdfast", instance="n1"}
        values: 0x10 1x10 2x10 3x10 4x80 5 6 7 8 9 10 11x10
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 55m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 135m
        exp_samples:
          - labels: '{alertname="HoldfastAddressMoves"}'
            value: 1

  - name: a certificate has a month left, another one day less
    interval: 1m
    input_series:
      - series: holdfast_certificate_expiry_timestamp_seconds{job="holdfast", instance="n1"}
        values: 2678400x90
      - series: holdfast_certificate_expiry_timestamp_seconds{job="holdfast", instance="n2"}
        values: 2505600x90
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 59m
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 61m
        exp_samples:
          - labels: '{alertname="HoldfastCertificateEnds", instance="n2"}'
            value: 1

  - name: one router restarts, and another rejects the AS number
    interval: 1m
    input_series:
      - series: holdfast_bgp_session_up{job="holdfast", instance="n1", peer="10.0.0.1"}
        values: 1 1 0 0 1
      - series: holdfast_bgp_session_up{job="holdfast", instance="n1", peer="10.0.0.2"}
        values: 0x4
      - series: holdfast_bgp_session_down_reason{job="holdfast", instance="n1", peer="10.0.0.2", reason="as-mismatch"}
        values: 1x4
    alert_rule_test:
      - alertname: "HoldfastBgpSessionDown"
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: n1, peer: 10.0.0.2 }
            exp_annotations:
              summary: The BGP or BFD session of n1 with 10.0.0.2 is down
              description: "Reason: as-mismatch"
              manual: docs/reference/findings.md#bgp-session
              runbook: "`holdfast bgp status` shows the reason and the remedy."

  - name: a copied member fires, but advice and a short fault do not
    interval: 1m
    input_series:
      - series: holdfast_findings{job="holdfast", instance="n2", code="member-copied", severity="degraded"}
        values: 1x7
      - series: holdfast_findings{job="holdfast", instance="n1", code="too-few-voters", severity="advice"}
        values: 1x7
      - series: holdfast_findings{job="holdfast", instance="n1", code="no-quorum", severity="down"}
        values: _ _ _ _ 1 1 1
    alert_rule_test:
      - alertname: "HoldfastDegraded"
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, code: member-copied }
            exp_annotations:
              summary: The verdict is DEGRADED or DOWN because of member-copied
              description: Reported by n2
              manual: docs/reference/findings.md#member-copied
              runbook: Run `holdfast status` on the reporting host for the details and the remedy.

  - name: Prometheus cannot scrape the holder, whose VIP answers
    interval: 1m
    input_series:
      - series: up{job="holdfast", instance="n1"}
        values: 1 1 0x20
      - series: up{job="holdfast", instance="n2"}
        values: 1x22
      - series: holdfast_is_leader{job="holdfast", instance="n1"}
        values: 1 1 stale
      - series: holdfast_vip_held{job="holdfast", instance="n1", vip="10.0.0.100"}
        values: 1 1 stale
      - series: holdfast_is_leader{job="holdfast", instance="n2"}
        values: 0x22
      - series: holdfast_vip_held{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 0x22
      - series: holdfast_has_leader{job="holdfast", instance="n2"}
        values: 1x22
      - series: holdfast_vip_reached{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 1x22
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="HoldfastTargetDown", instance="n1"}'
            value: 1

  - name: the holder is dead, and the others have no quorum
    interval: 1m
    input_series:
      - series: up{job="holdfast", instance="n1"}
        values: 1 1 0x20
      - series: up{job="holdfast", instance="n2"}
        values: 1x22
      - series: holdfast_is_leader{job="holdfast", instance="n1"}
        values: 1 1 stale
      - series: holdfast_vip_held{job="holdfast", instance="n1", vip="10.0.0.100"}
        values: 1 1 stale
      - series: holdfast_is_leader{job="holdfast", instance="n2"}
        values: 0x22
      - series: holdfast_vip_held{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 0x22
      - series: holdfast_has_leader{job="holdfast", instance="n2"}
        values: 1 1 0x20
      - series: holdfast_vip_reached{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 1 1 stale
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="HoldfastAddressHeldByNobody"}'
            value: 1

  - name: Prometheus cannot scrape the leader, whose VIP does not answer
    interval: 1m
    input_series:
      - series: up{job="holdfast", instance="n1"}
        values: 1 1 0x20
      - series: up{job="holdfast", instance="n2"}
        values: 1x22
      - series: holdfast_is_leader{job="holdfast", instance="n1"}
        values: 1 1 stale
      - series: holdfast_vip_held{job="holdfast", instance="n1", vip="10.0.0.100"}
        values: 1 1 stale
      - series: holdfast_is_leader{job="holdfast", instance="n2"}
        values: 0x22
      - series: holdfast_vip_held{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 0x22
      - series: holdfast_has_leader{job="holdfast", instance="n2"}
        values: 1x22
      - series: holdfast_vip_reached{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 1 1 0x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="HoldfastAddressHeldByNobody"}'
            value: 1

  - name: a job has only speakers, which neither hold nor probe the VIP
    interval: 1m
    input_series:
      - series: holdfast_vip_held{job="holdfast", instance="w1", vip="10.0.0.100"}
        values: 0x10
      - series: holdfast_is_leader{job="holdfast", instance="w1"}
        values: 0x10
      - series: holdfast_has_leader{job="holdfast", instance="w1"}
        values: 1x5 0x5
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="HoldfastAddressHeldByNobody"}'
            value: 1

  - name: the leader says that it does not hold the VIP, for which another device answers
    interval: 1m
    input_series:
      - series: holdfast_is_leader{job="holdfast", instance="n1"}
        values: 1x5
      - series: holdfast_vip_held{job="holdfast", instance="n1", vip="10.0.0.100"}
        values: 0x5
      - series: holdfast_vip_held{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 0x5
      - series: holdfast_has_leader{job="holdfast", instance="n2"}
        values: 1x5
      - series: holdfast_vip_reached{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 1x5
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - labels: '{alertname="HoldfastAddressHeldByNobody"}'
            value: 1

  - name: Prometheus cannot scrape the leader, and backends fail
    interval: 1m
    input_series:
      - series: up{job="holdfast", instance="n1"}
        values: 1 1 0x20
      - series: up{job="holdfast", instance="n2"}
        values: 1x22
      - series: holdfast_is_leader{job="holdfast", instance="n1"}
        values: 1 1 stale
      - series: holdfast_vip_held{job="holdfast", instance="n1", vip="10.0.0.100"}
        values: 1 1 stale
      - series: holdfast_is_leader{job="holdfast", instance="n2"}
        values: 0x22
      - series: holdfast_vip_held{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 0x22
      - series: holdfast_has_leader{job="holdfast", instance="n2"}
        values: 1x22
      - series: holdfast_vip_reached{job="holdfast", instance="n2", vip="10.0.0.100"}
        values: 1x22
      - series: holdfast_has_leader{job="holdfast", instance="n3"}
        values: 1x22
      - series: holdfast_frontend_up{job="holdfast", instance="n2", frontend="web"}
        values: 0x22
      - series: holdfast_frontend_up{job="holdfast", instance="n3", frontend="web"}
        values: 0x22
      - series: holdfast_frontend_up{job="holdfast", instance="n2", frontend="seen-by-n3"}
        values: 0x22
      - series: holdfast_frontend_up{job="holdfast", instance="n3", frontend="seen-by-n3"}
        values: 1x22
      - series: holdfast_backend_state{job="holdfast", instance="n2", frontend="api", backend="n3", state="down"}
        values: 1x22
      - series: holdfast_backend_check_failing{job="holdfast", instance="n2", frontend="api", backend="n2", check="etcd"}
        values: 1x22
    promql_expr_test:
      - expr: count by (alertname, frontend) (ALERTS{alertstate="firing"})
        eval_time: 2m
      - expr: count by (alertname, frontend) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="HoldfastTargetDown"}'
            value: 1
          - labels: '{alertname="HoldfastNoBackend", frontend="web"}'
            value: 1
          - labels: '{alertname="HoldfastBackendDown", frontend="api"}'
            value: 1
          - labels: '{alertname="HoldfastBackendCheckFailing", frontend="api"}'
            value: 1

  - name: a host that is off is a missing member, and not also a lost target
    interval: 1m
    input_series:
      - series: up{job="holdfast", instance="n1"}
        values: 1x20
      - series: up{job="holdfast", instance="10.0.0.12:7444"}
        values: 1 0x19
      - series: holdfast_build_info{job="holdfast", instance="10.0.0.12:7444", node="n2"}
        values: 1 stale
      - series: holdfast_spare_voters{job="holdfast", instance="n1"}
        values: 1x20
      - series: holdfast_member_reachable{job="holdfast", instance="n1", member="n2", role="voter"}
        values: 1 0x19
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{alertname="HoldfastMemberMissing"}'
            value: 1

  - name: advice that lasts fires, unless it describes an intended set-up
    interval: 1m
    input_series:
      - series: holdfast_findings{job="holdfast", instance="n1", code="api-certificate-expiring", severity="advice"}
        values: 1x20
      - series: holdfast_findings{job="holdfast", instance="n1", code="worker-token-expiring", severity="advice"}
        values: 1x20
      - series: holdfast_findings{job="holdfast", instance="n1", code="speaker-token-expiring", severity="advice"}
        values: 1x20
      - series: holdfast_findings{job="holdfast", instance="n1", code="of-a-newer-version", severity="advice"}
        values: 1x20
      - series: holdfast_findings{job="holdfast", instance="n1", code="too-few-voters", severity="advice"}
        values: 1x20
      - series: holdfast_findings{job="holdfast", instance="n1", code="speakers-older", severity="advice"}
        values: 1x9 stale
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
      - expr: count by (alertname, code) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - labels: '{alertname="HoldfastAdvice", code="api-certificate-expiring"}'
            value: 1
          - labels: '{alertname="HoldfastAdvice", code="worker-token-expiring"}'
            value: 1
          - labels: '{alertname="HoldfastAdvice", code="speaker-token-expiring"}'
            value: 1
          - labels: '{alertname="HoldfastAdvice", code="of-a-newer-version"}'
            value: 1

  - name: a pool that is always full does not hide another one that fills up
    interval: 1m
    input_series:
      - series: holdfast_findings{job="holdfast", instance="n1", code="pool-exhausted", severity="advice"}
        values: 1x40
      - series: holdfast_pool_addresses{job="holdfast", instance="n1", pool="ingress"}
        values: 1x40
      - series: holdfast_pool_allocated_addresses{job="holdfast", instance="n1", pool="ingress"}
        values: 1x40
      - series: holdfast_pool_addresses{job="holdfast", instance="n1", pool="main"}
        values: 8x40
      - series: holdfast_pool_allocated_addresses{job="holdfast", instance="n1", pool="main"}
        values: 7x19 8x20
    promql_expr_test:
      - expr: count by (alertname, pool) (ALERTS{alertstate="firing"})
        eval_time: 34m
        exp_samples:
          - labels: '{alertname="HoldfastPoolFull", pool="ingress"}'
            value: 1
      - expr: count by (alertname, pool) (ALERTS{alertstate="firing"})
        eval_time: 36m
        exp_samples:
          - labels: '{alertname="HoldfastPoolFull", pool="ingress"}'
            value: 1
          - labels: '{alertname="HoldfastPoolFull", pool="main"}'
            value: 1
