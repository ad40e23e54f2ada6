# Alarms of multipaxos for Prometheus. Let it scrape the metrics port of every server, in one job for each cluster whose
# name contains "multipaxos", the proxies in jobs whose names contain "proxy" too, and Valkey's keepers with "valkey".
# See docs/monitoring.md. After a change, run: promtool test rules alarms.test.yml
groups:
  - name: multipaxos
    rules:
      - alert: MultipaxosNobodyDecides
        expr: |
          max by (job) (multipaxos_ready) == 0
          or max by (job) (up{job=~".*multipaxos.*", job!~".*(proxy|valkey).*"}) == 0
          or (sum by (job) (multipaxos_queue_length) > 0
            and sum by (job) (changes(multipaxos_link_in_progress[2m])) == 0)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: nothing is decided"
          description: "No server is ready, or requests are stuck."
          action: "Find out which servers are silent, and start them: a majority must run and reach each other."

      - alert: MultipaxosServerMissing
        expr: up{job=~".*multipaxos.*", job!~".*(proxy|valkey).*"} == 0 or multipaxos_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not take part"
          description: "The server is down, or cannot decide with the others."
          action: "Check /readyz on its metrics port, or its log if it is down."

      - alert: MultipaxosNoSpareServer
        expr: |
          max by (job) (multipaxos_failures_tolerated) == 0
          and max by (job) (multipaxos_peer_silence_seconds) > 30
          and max by (job) (multipaxos_ready) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: one more failure, and nothing is decided"
          description: "One more failure would stop the cluster."
          action: "Start or replace the silent members."

      - alert: MultipaxosTcpBlocked
        expr: multipaxos_peer_tcp_blocked == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} cannot reach {{ $labels.peer }} by TCP, on port {{ $labels.port }}"
          description: "Small writes pass by UDP, but a large write can stop the cluster."
          action: "Open the port for TCP between the servers. No restart is needed."

      - alert: MultipaxosServerBehind
        expr: multipaxos_behind_seconds > 60
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has been behind for {{ $value | humanizeDuration }}"
          description: "The server is minutes behind the others."
          action: "Check whether its network, disk or CPU is too slow."

      - alert: MultipaxosSlowSaves
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(multipaxos_save_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} saves slowly: {{ $value | humanizeDuration }}"
          description: "Over 1 % of saves take more than 0.5 s. Writes wait, and a master may lose its lease."
          action: "Find what else uses the disk, or use a faster one."

      - alert: MultipaxosStatesDiffer
        expr: max by (job) (multipaxos_differing_peers) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: servers have different states"
          description: "The same links led to different states, so a server serves wrong data."
          action: "Read the logs. A server that differs from a majority stops; do not restart it with its state."

      - alert: MultipaxosInternalError
        expr: |
          increase(multipaxos_internal_errors_total[15m]) > 0
          or increase(multipaxos_proxy_internal_errors_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has met a bug"
          description: "A bug in multipaxos has failed a request, at a server or a proxy. Other requests go on."
          action: "Please report the traceback in its log. No restart is needed."

      - alert: MultipaxosTwoChains
        expr: |
          count by (job) (count by (job, chain) (multipaxos_chain_info and on (job, instance) multipaxos_ready == 1)) > 1
          or max by (job) (multipaxos_callers_of_other_chains) > 0
          or max by (job) (multipaxos_proxy_abandoned_servers) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: there are two chains"
          description: "Servers from before a recovery or restore still run, or servers have begun anew. What clients write to the wrong chain is lost."
          action: "multipaxos status says who keeps which chain. Stop the servers of the one that was given up, and keep their files."

      - alert: MultipaxosUsersDiffer
        expr: count by (job) (count by (job, digest) (multipaxos_users_info)) > 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: servers have different users"
          description: "A server has not got the newest users, so a revoked user may still get in there."
          action: "See that it serves and has a users_file, and finish any upgrade. Until then, copy the newest users' file to its host."

      - alert: MultipaxosOutsiderCalls
        expr: max by (job) (multipaxos_callers_not_members) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: a server that is not a member keeps sending messages"
          description: "A removed server still runs, or a new one was never added. It gets no data."
          action: "multipaxos status names it. Stop it, or add it."

      - alert: MultipaxosClocksDrift
        expr: |
          abs(multipaxos_clock_difference) > on (job, instance) group_left ()
            (2 * (multipaxos_clock_rate_error != 0.084 or clamp_max(multipaxos_clock_rate_error, 0.01)) + 0.001)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }}: its clock and that of {{ $labels.peer }} drift apart"
          description: "A clock runs at the wrong rate, so keys expire at the wrong time, and leases may be unsafe."
          action: "Fix the clock that differs from the others, or stop its server."

      - alert: MultipaxosMessagesRefused
        expr: |
          sum by (job, instance, reason) (increase(multipaxos_datagrams_refused_total{
            reason=~"unsealed|unknown key|other cluster|other receiver|wrong address|wrong speaker|old release"}[2m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} refuses messages: {{ $labels.reason }}"
          description: "A sender's configuration or address does not match."
          action: "Compare the configurations, and stop removed servers. The log names the sender."

      - alert: MultipaxosFilesRefused
        expr: multipaxos_files_refused > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} refuses new keys, users or a certificate"
          description: "A changed file of keys, users or TLS is unusable. The server keeps the old one, but could not restart."
          action: "Fix the file; multipaxos status says what is wrong."

      - alert: MultipaxosCertificateEnds
        expr: multipaxos_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }}: its certificate expires in {{ $value | humanizeDuration }}"
          description: "The certificate expires soon, and clients will then refuse the server."
          action: "Replace it. No restart is needed."

      # It has no delay, and outlasts its server: one that cannot save stops, and is no longer scraped.
      - alert: MultipaxosDiskNearlyFull
        expr: |
          last_over_time(multipaxos_disk_free_bytes[15m]) < 2 * min_over_time(multipaxos_state_bytes[15m])
          or (last_over_time(multipaxos_disk_free_bytes[15m]) < 0.05 * last_over_time(multipaxos_disk_size_bytes[15m])) < 5e9
          or (last_over_time(multipaxos_disk_free_bytes[15m]) < 0.25 * last_over_time(multipaxos_disk_size_bytes[15m])
            and min_over_time(predict_linear(multipaxos_disk_free_bytes[5m], 900)[15m:1m]) < 0)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanize1024 }}B of disk left"
          description: "The disk is nearly full, or will be full in 15 minutes. A server that cannot save stops, and it needs room for a second copy of its state."
          action: "Free some space, or stop the server and move its state."

      - alert: MultipaxosQuotaNearlyReached
        expr: multipaxos_quota_used_bytes / multipaxos_quota_bytes > 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has used {{ $value | humanizePercentage }} of the quota"
          description: "The state takes over 80 % of its quota. At the quota, writes that make it larger are refused."
          action: "Delete keys, or raise the rule quota_mib."

      - alert: MultipaxosMemoryNearlyFull
        expr: multipaxos_quota_used_bytes / multipaxos_memory_for_state_bytes > 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has used {{ $value | humanizePercentage }} of its memory for the state"
          description: "The state takes over 80 % of what the server has memory for. Beyond that, the server refuses writes."
          action: "Delete keys, or restart the server with more memory."

      - alert: MultipaxosProxyNotReady
        expr: up{job=~".*multipaxos.*", job=~".*proxy.*"} == 0 or multipaxos_proxy_ready == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The proxy {{ $labels.instance }} of {{ $labels.job }} does not serve"
          description: "The proxy is down, or can use no server. Its application's commands wait, and then fail."
          action: "Read its log, which gives the reason for each server."

      - alert: MultipaxosProxyTimeouts
        expr: increase(multipaxos_proxy_timeouts_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The proxy {{ $labels.instance }} of {{ $labels.job }} has given up commands"
          description: "The application got errors, because no server could take its commands in time."
          action: "Check the servers' alarms, and the network from that host."

      - alert: MultipaxosProxyFilesRefused
        expr: multipaxos_proxy_login_refused > 0 or multipaxos_proxy_files_refused > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The proxy {{ $labels.instance }} of {{ $labels.job }} has a wrong password or an unusable file"
          description: "The servers refuse the proxy's own password, or it cannot load a changed file."
          action: "Fix the file that its log names, and run multipaxos install. No restart is needed."

      - alert: MultipaxosValkeyNoPrimary
        expr: max by (job, name) (multipaxos_valkey_primary) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The Valkey {{ $labels.name }} of {{ $labels.job }} has no primary"
          description: "No keeper serves this Valkey. Its clients wait, and then fail."
          action: "Check the servers' alarms, and the keepers' logs."

      - alert: MultipaxosValkeyNotReady
        expr: up{job=~".*multipaxos.*", job=~".*valkey.*"} == 0 or multipaxos_valkey_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The keeper {{ $labels.instance }} of {{ $labels.job }} is not ready"
          description: "A keeper of Valkey is down, reaches no primary, or could not take over."
          action: "Check /readyz on its metrics port, or its log if it is down."

      - alert: MultipaxosValkeyFull
        expr: max_over_time(multipaxos_valkey_full[5m]) > 0 or increase(multipaxos_valkey_failed_snapshots_total[15m]) > 2
        labels:
          severity: critical
        annotations:
          summary: "The Valkey {{ $labels.name }} of {{ $labels.job }} is out of room, or cannot store a snapshot"
          description: "Valkey refuses writes for the cluster's quota, or its snapshots keep failing."
          action: "Delete keys, or raise the quota. The primary's log says why a snapshot has failed."

      - alert: MultipaxosValkeyKeysDeleted
        expr: multipaxos_valkey_erased == 1 or increase(multipaxos_valkey_deletions_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "Somebody has deleted keys of the Valkey {{ $labels.name }} of {{ $labels.job }}"
          description: "Keys under valkey/ were deleted from the cluster. The keepers still have the data."
          action: "If they serve nobody, run the command in their log. Find the program that has deleted the keys."
