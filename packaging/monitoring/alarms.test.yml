# What raises each alarm, and what raises none: promtool test rules alarms.test.yml
rule_files: [alarms.yml]
evaluation_interval: 30s

tests:
  - name: a restart of one server after the other, with a new master, raises nothing
    interval: 30s
    input_series:
      - {series: 'up{job="multipaxos", instance="a"}', values: "1x20 0x3 1x60"}
      - {series: 'up{job="multipaxos", instance="b"}', values: "1x30 0x3 1x50"}
      - {series: 'up{job="multipaxos", instance="c"}', values: "1x40 0x3 1x40"}
      - {series: 'multipaxos_ready{job="multipaxos", instance="a"}', values: "1x20 _x4 0 0 1x58"}
      - {series: 'multipaxos_ready{job="multipaxos", instance="b"}', values: "1x30 _x4 0 0 1x48"}
      - {series: 'multipaxos_ready{job="multipaxos", instance="c"}', values: "1x40 _x4 0 0 1x38"}
      - {series: 'multipaxos_failures_tolerated{job="multipaxos", instance="a"}', values: "1x20 _x4 1x5 0x4 1x5 0x4 1x40"}
      - {series: 'multipaxos_peer_silence_seconds{job="multipaxos", instance="a", peer="B"}', values: "2x20 _x4 2x5 30+30x4 2x50"}
      - {series: 'multipaxos_queue_length{job="multipaxos", instance="a"}', values: "0x20 _x4 0x5 3 0x52"}
      - {series: 'multipaxos_link_in_progress{job="multipaxos", instance="a"}', values: "7x20 _x4 7x5 7 8x52"}
      - {series: 'multipaxos_behind_seconds{job="multipaxos", instance="a"}', values: "0x20 _x4 20 50 80 0x56"}
      - {series: 'multipaxos_datagrams_refused_total{job="multipaxos", instance="a", reason="unreachable"}', values: "0+5x83"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[40m])', eval_time: 40m, exp_samples: []}

  - name: nobody runs
    interval: 30s
    input_series:
      - {series: 'up{job="multipaxos", instance="a"}', values: "0x20"}
      - {series: 'up{job="other", instance="a"}', values: "0x20"}
    alert_rule_test:
      - alertname: MultipaxosNobodyDecides
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: multipaxos}
            exp_annotations:
              summary: "multipaxos: nothing is decided"
              description: "No server is ready, or requests are stuck."
              action: "Find out which servers are silent, and start them: a majority must run and reach each other."

  - name: the only server that runs is alone
    interval: 30s
    input_series:
      - {series: 'up{job="multipaxos", instance="a"}', values: "1x20"}
      - {series: 'multipaxos_ready{job="multipaxos", instance="a"}', values: "0x20"}
      - {series: 'multipaxos_failures_tolerated{job="multipaxos", instance="a"}', values: "0x20"}
      - {series: 'multipaxos_peer_silence_seconds{job="multipaxos", instance="a", peer="B"}', values: "0+30x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosNobodyDecides", alertstate="firing", job="multipaxos", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosServerMissing", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}

  - name: updates wait, and no link comes
    interval: 30s
    input_series:
      - {series: 'multipaxos_ready{job="multipaxos", instance="a"}', values: "1x20"}
      - {series: 'multipaxos_queue_length{job="multipaxos", instance="a"}', values: "4x20"}
      - {series: 'multipaxos_link_in_progress{job="multipaxos", instance="a"}', values: "9x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosNobodyDecides", alertstate="firing", job="multipaxos", severity="critical"}', value: 1}

  - name: updates wait because there are many
    interval: 30s
    input_series:
      - {series: 'multipaxos_ready{job="multipaxos", instance="a"}', values: "1x20"}
      - {series: 'multipaxos_queue_length{job="multipaxos", instance="a"}', values: "900x20"}
      - {series: 'multipaxos_link_in_progress{job="multipaxos", instance="a"}', values: "9+900x20"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 8m, exp_samples: []}

  - name: one of three servers is gone
    interval: 30s
    input_series:
      - {series: 'multipaxos_ready{job="multipaxos", instance="a"}', values: "1x20"}
      - {series: 'multipaxos_failures_tolerated{job="multipaxos", instance="a"}', values: "0x20"}
      - {series: 'multipaxos_peer_silence_seconds{job="multipaxos", instance="a", peer="B"}', values: "0x20"}
      - {series: 'multipaxos_peer_silence_seconds{job="multipaxos", instance="a", peer="C"}', values: "1e9x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosNoSpareServer", alertstate="firing", job="multipaxos", severity="warning"}', value: 1}

  - name: a cluster of two is complete
    interval: 30s
    input_series:
      - {series: 'multipaxos_ready{job="multipaxos", instance="a"}', values: "1x20"}
      - {series: 'multipaxos_failures_tolerated{job="multipaxos", instance="a"}', values: "0x20"}
      - {series: 'multipaxos_peer_silence_seconds{job="multipaxos", instance="a", peer="B"}', values: "5x20"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 8m, exp_samples: []}

  - name: a server is behind for good, and another one catches up
    interval: 30s
    input_series:
      - {series: 'multipaxos_behind_seconds{job="multipaxos", instance="a"}', values: "0+30x20"}
      - {series: 'multipaxos_behind_seconds{job="multipaxos", instance="b"}', values: "0+30x3 0x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosServerBehind", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}

  - name: a disk is slow, and another one was slow once
    interval: 30s
    input_series:
      - {series: 'multipaxos_save_seconds_bucket{job="multipaxos", instance="a", le="0.5"}', values: "0+90x40"}
      - {series: 'multipaxos_save_seconds_bucket{job="multipaxos", instance="a", le="1.0"}', values: "0+100x40"}
      - {series: 'multipaxos_save_seconds_bucket{job="multipaxos", instance="a", le="+Inf"}', values: "0+100x40"}
      - {series: 'multipaxos_save_seconds_bucket{job="multipaxos", instance="b", le="0.5"}', values: "0+100x40"}
      - {series: 'multipaxos_save_seconds_bucket{job="multipaxos", instance="b", le="1.0"}', values: "0 101+100x40"}
      - {series: 'multipaxos_save_seconds_bucket{job="multipaxos", instance="b", le="+Inf"}', values: "0 101+100x40"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosSlowSaves", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}

  - name: states differ
    interval: 30s
    input_series:
      - {series: 'multipaxos_differing_peers{job="multipaxos", instance="a"}', values: "0 1x20"}
      - {series: 'multipaxos_differing_peers{job="multipaxos", instance="b"}', values: "0 1x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30s
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosStatesDiffer", alertstate="firing", job="multipaxos", severity="critical"}', value: 1}

  - name: a bug fails a request at a server, and one at a proxy
    interval: 30s
    input_series:
      - {series: 'multipaxos_internal_errors_total{job="multipaxos", instance="a"}', values: "0 1x40"}
      - {series: 'multipaxos_proxy_internal_errors_total{job="proxies", instance="p"}', values: "0 1x40"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosInternalError", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosInternalError", alertstate="firing", instance="p", job="proxies", severity="warning"}', value: 1}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 17m
        exp_samples: []

  - name: a clock runs 3 % slower than that of another server, and 1.5 % than that of a third
    interval: 30s
    input_series:
      - {series: 'multipaxos_clock_difference{job="multipaxos", instance="a", peer="B"}', values: "-0.03x20"}
      - {series: 'multipaxos_clock_difference{job="multipaxos", instance="a", peer="C"}', values: "-0.015x20"}
      - {series: 'multipaxos_clock_rate_error{job="multipaxos", instance="a"}', values: "0.084x20"}
      - {series: 'multipaxos_clock_difference{job="multipaxos", instance="b", peer="C"}', values: "0.03x20"}
      - {series: 'multipaxos_clock_rate_error{job="multipaxos", instance="b"}', values: "0.05x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosClocksDrift", alertstate="firing", instance="a", job="multipaxos", peer="B", severity="critical"}', value: 1}

  - name: a file with keys was damaged, and another one was caught while it was copied
    interval: 30s
    input_series:
      - {series: 'multipaxos_files_refused{job="multipaxos", instance="a"}', values: "1x20"}
      - {series: 'multipaxos_files_refused{job="multipaxos", instance="b"}', values: "1 0x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosFilesRefused", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}

  - name: a certificate ends in less than two weeks, and another one later
    interval: 30s
    input_series:
      - {series: 'multipaxos_certificate_expiry_timestamp_seconds{job="multipaxos", instance="a"}', values: "1.2e6x20"}
      - {series: 'multipaxos_certificate_expiry_timestamp_seconds{job="multipaxos", instance="b"}', values: "1.3e6x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosCertificateEnds", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}

  - name: a server with an old key goes on, and a stranger knocks once
    interval: 30s
    input_series:
      - {series: 'multipaxos_datagrams_refused_total{job="multipaxos", instance="a", reason="unknown key"}', values: "0+5x40"}
      - {series: 'multipaxos_datagrams_refused_total{job="multipaxos", instance="a", reason="other cluster"}', values: "0 1x40"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosMessagesRefused", alertstate="firing", instance="a", job="multipaxos", reason="unknown key", severity="warning"}', value: 1}

  - name: a disk without room for the state, one that is full, a large one, and a small one
    interval: 30s
    input_series:
      - {series: 'multipaxos_disk_free_bytes{job="multipaxos", instance="a"}', values: "9e9x20"}
      - {series: 'multipaxos_disk_size_bytes{job="multipaxos", instance="a"}', values: "20e9x20"}
      - {series: 'multipaxos_state_bytes{job="multipaxos", instance="a"}', values: "5e9x20"}
      - {series: 'multipaxos_disk_free_bytes{job="multipaxos", instance="b"}', values: "4e9x20"}
      - {series: 'multipaxos_disk_size_bytes{job="multipaxos", instance="b"}', values: "1e12x20"}
      - {series: 'multipaxos_state_bytes{job="multipaxos", instance="b"}', values: "1e6x20"}
      - {series: 'multipaxos_disk_free_bytes{job="multipaxos", instance="c"}', values: "20e9x20"}
      - {series: 'multipaxos_disk_size_bytes{job="multipaxos", instance="c"}', values: "1e12x20"}
      - {series: 'multipaxos_state_bytes{job="multipaxos", instance="c"}', values: "1e6x20"}
      - {series: 'multipaxos_disk_free_bytes{job="multipaxos", instance="d"}', values: "5e8x20"}
      - {series: 'multipaxos_disk_size_bytes{job="multipaxos", instance="d"}', values: "1e9x20"}
      - {series: 'multipaxos_state_bytes{job="multipaxos", instance="d"}', values: "1e6x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosDiskNearlyFull", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosDiskNearlyFull", alertstate="firing", instance="b", job="multipaxos", severity="warning"}', value: 1}

  - name: a state near its quota, and one without a quota near the end of the memory
    interval: 30s
    input_series:
      - {series: 'multipaxos_quota_used_bytes{job="multipaxos", instance="a"}', values: "9e8x10"}
      - {series: 'multipaxos_quota_bytes{job="multipaxos", instance="a"}', values: "1e9x10"}
      - {series: 'multipaxos_memory_for_state_bytes{job="multipaxos", instance="a"}', values: "4e9x10"}
      - {series: 'multipaxos_quota_used_bytes{job="multipaxos", instance="b"}', values: "9e8x10"}
      - {series: 'multipaxos_quota_bytes{job="multipaxos", instance="b"}', values: "Inf Inf Inf Inf Inf Inf Inf"}
      - {series: 'multipaxos_memory_for_state_bytes{job="multipaxos", instance="b"}', values: "1e9x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosQuotaNearlyReached", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosMemoryNearlyFull", alertstate="firing", instance="b", job="multipaxos", severity="warning"}', value: 1}

  - name: a disk fills within minutes, and its server dies; the alarm comes first, and stays
    interval: 30s
    input_series:
      - {series: 'multipaxos_disk_free_bytes{job="multipaxos", instance="a"}', values: "10e9x10 9e9-1e9x8 stale"}
      - {series: 'multipaxos_disk_size_bytes{job="multipaxos", instance="a"}', values: "20e9x19 stale"}
      - {series: 'multipaxos_state_bytes{job="multipaxos", instance="a"}', values: "1e6x19 stale"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosDiskNearlyFull", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosDiskNearlyFull", alertstate="firing", instance="a", job="multipaxos", severity="warning"}', value: 1}

  - name: a checkpoint doubles the state for a minute, on a disk of the size that the manual asks for
    interval: 30s
    input_series:
      - {series: 'multipaxos_disk_free_bytes{job="multipaxos", instance="a"}', values: "16e9x20 14e9 12e9 16e9x20"}
      - {series: 'multipaxos_disk_size_bytes{job="multipaxos", instance="a"}', values: "20e9x42"}
      - {series: 'multipaxos_state_bytes{job="multipaxos", instance="a"}', values: "4e9x20 6e9 8e9 4e9x20"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[20m])', eval_time: 20m, exp_samples: []}

  - name: a new server waits for a quarter of an hour, the key changes, and an install takes minutes
    interval: 30s
    input_series:
      - {series: 'multipaxos_datagrams_refused_total{job="multipaxos", instance="a", reason="unknown sender"}', values: "0+60x30 1800x30"}
      - {series: 'multipaxos_datagrams_refused_total{job="multipaxos", instance="a", reason="unknown key"}', values: "0+30x12 360x48"}
      - {series: 'multipaxos_callers_not_members{job="multipaxos", instance="a"}', values: "1x30 0x30"}
      - {series: 'multipaxos_users_info{job="multipaxos", instance="a", digest="new"}', values: "1x60"}
      - {series: 'multipaxos_users_info{job="multipaxos", instance="b", digest="old"}', values: "1x6 stale"}
      - {series: 'multipaxos_users_info{job="multipaxos", instance="b", digest="new"}', values: "_x7 1x53"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m, exp_samples: []}

  - name: a server has missed a change of the users, and a removed one keeps calling
    interval: 30s
    input_series:
      - {series: 'multipaxos_users_info{job="multipaxos", instance="a", digest="new"}', values: "1x70"}
      - {series: 'multipaxos_users_info{job="multipaxos", instance="b", digest="old"}', values: "1x70"}
      - {series: 'multipaxos_callers_not_members{job="multipaxos", instance="a"}', values: "1x70"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 31m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosUsersDiffer", alertstate="firing", job="multipaxos", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosOutsiderCalls", alertstate="firing", job="multipaxos", severity="warning"}', value: 1}

  - name: a firewall passes only UDP to one server
    interval: 30s
    input_series:
      - {series: 'multipaxos_peer_tcp_blocked{job="multipaxos", instance="a", peer="B", port="7101"}', values: "1x4"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosTcpBlocked", alertstate="firing", job="multipaxos", instance="a", peer="B", port="7101", severity="warning"}', value: 1}

  - name: two chains, as seen by Prometheus, by a server and by a proxy; a server that has no chain yet is none
    interval: 30s
    input_series:
      - {series: 'multipaxos_chain_info{job="multipaxos-1", instance="a", chain="new"}', values: "1x4"}
      - {series: 'multipaxos_ready{job="multipaxos-1", instance="a"}', values: "1x4"}
      - {series: 'multipaxos_chain_info{job="multipaxos-1", instance="b", chain="old"}', values: "1x4"}
      - {series: 'multipaxos_ready{job="multipaxos-1", instance="b"}', values: "1x4"}
      - {series: 'multipaxos_chain_info{job="multipaxos-2", instance="a", chain="new"}', values: "1x4"}
      - {series: 'multipaxos_ready{job="multipaxos-2", instance="a"}', values: "1x4"}
      - {series: 'multipaxos_chain_info{job="multipaxos-2", instance="b", chain=""}', values: "1x4"}
      - {series: 'multipaxos_ready{job="multipaxos-2", instance="b"}', values: "0x4"}
      - {series: 'multipaxos_callers_of_other_chains{job="multipaxos-3", instance="a"}', values: "1x4"}
      - {series: 'multipaxos_proxy_abandoned_servers{job="multipaxos-proxy", instance="a"}', values: "2x4"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30s
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosTwoChains", alertstate="firing", job="multipaxos-1", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosTwoChains", alertstate="firing", job="multipaxos-3", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosTwoChains", alertstate="firing", job="multipaxos-proxy", severity="critical"}', value: 1}

  - name: a proxy is down, one can use no server and gives up commands, and one has a wrong password
    interval: 30s
    input_series:
      - {series: 'up{job="multipaxos-proxy", instance="a"}', values: "0x20"}
      - {series: 'multipaxos_proxy_ready{job="multipaxos-proxy", instance="b"}', values: "0x20"}
      - {series: 'multipaxos_proxy_timeouts_total{job="multipaxos-proxy", instance="b"}', values: "0+1x20"}
      - {series: 'multipaxos_proxy_login_refused{job="multipaxos-proxy", instance="c"}', values: "1x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosProxyNotReady", alertstate="firing", instance="a", job="multipaxos-proxy", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosProxyNotReady", alertstate="firing", instance="b", job="multipaxos-proxy", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosProxyTimeouts", alertstate="firing", instance="b", job="multipaxos-proxy", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosProxyFilesRefused", alertstate="firing", instance="c", job="multipaxos-proxy", severity="warning"}', value: 1}

  - name: a proxy is restarted, and waits through a failover
    interval: 30s
    input_series:
      - {series: 'up{job="multipaxos-proxy", instance="a"}', values: "1x5 0 1x20"}
      - {series: 'multipaxos_proxy_ready{job="multipaxos-proxy", instance="a"}', values: "1x5 _ 1x5 0 1x10"}
      - {series: 'multipaxos_proxy_timeouts_total{job="multipaxos-proxy", instance="a"}', values: "3x5 _ 0x20"}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[10m])', eval_time: 10m, exp_samples: []}

  - name: one Valkey has no primary and a keeper that is down; another is full, and has a failover
    interval: 30s
    input_series:
      - {series: 'up{job="multipaxos-valkey", instance="a"}', values: "0x20"}
      - {series: 'multipaxos_valkey_primary{job="multipaxos-valkey", instance="b", name="jobs"}', values: "0x20"}
      - {series: 'multipaxos_valkey_primary{job="multipaxos-valkey", instance="c", name="cache"}', values: "1x10 0 1x10"}
      - {series: 'multipaxos_valkey_erased{job="multipaxos-valkey", instance="b", name="jobs"}', values: "1x20"}
      - {series: 'multipaxos_valkey_full{job="multipaxos-valkey", instance="c", name="cache"}', values: "0x8 1 0x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="MultipaxosValkeyNotReady", alertstate="firing", instance="a", job="multipaxos-valkey", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosValkeyNoPrimary", alertstate="firing", job="multipaxos-valkey", name="jobs", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosValkeyFull", alertstate="firing", instance="c", job="multipaxos-valkey", name="cache", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="MultipaxosValkeyKeysDeleted", alertstate="firing", instance="b", job="multipaxos-valkey", name="jobs", severity="critical"}', value: 1}
