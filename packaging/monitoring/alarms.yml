# Alarms of multipaxos for Prometheus. Let it scrape the metrics port of every server, in one job for each cluster whose
# name contains "multipaxos". What each alarm means, and its tests: docs/reference/alarms.md, alarms.test.yml.
groups:
  - name: multipaxos
    rules:
      - alert: MultipaxosNobodyDecides
        expr: |
          max by (job) (multipaxos_ready) == 0
          or max by (job) (up{job=~".*multipaxos.*"}) == 0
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
        expr: up{job=~".*multipaxos.*"} == 0 or multipaxos_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not take part"
          description: "The server does not run, or runs and cannot decide with the others."
          action: "If it runs, /readyz on its metrics port says what it waits for. If not, read its log."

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
          description: "Members are gone, and the others are just enough to decide."
          action: "Start the silent members, or replace those that will not come back."

      - alert: MultipaxosServerBehind
        expr: multipaxos_behind_seconds > 60
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has been behind for {{ $value | humanizeDuration }}"
          description: "The server does not catch up: it has not reached a link that the others had minutes ago."
          action: "Look at its network, its disk and its processor: one of them is too slow."

      - alert: MultipaxosSlowSaves
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(multipaxos_save_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} saves slowly: {{ $value | humanizeDuration }}"
          description: "One save in a hundred takes more than half a second: writes wait, and a master may lose its lease."
          action: "Find out what else uses the disk, or give the state a faster one."

      - alert: MultipaxosStatesDiffer
        expr: max by (job) (multipaxos_differing_peers) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: servers keep different states"
          description: "Servers applied the same links and came to different states, so one of them serves wrong data."
          action: "Read the servers' logs. The one that differs stops by itself if a majority agrees: do not restart it as it is."

      - alert: MultipaxosClocksDrift
        expr: |
          abs(multipaxos_clock_difference) > on (job, instance) group_left ()
            (2 * multipaxos_clock_rate_error + 0.001)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }}: its clock and that of {{ $labels.peer }} drift apart"
          description: "One of two clocks runs faster or slower than clock_rate_error allows. Reads of a master may be stale."
          action: "Find the machine that differs from the others and mend its clock, or stop its server until then."

      - alert: MultipaxosMessagesRefused
        expr: |
          sum by (job, instance, reason) (increase(multipaxos_datagrams_refused_total{
            reason=~"unsealed|unknown key|other cluster|other receiver|unknown sender|wrong address|wrong speaker"}[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} refuses messages: {{ $labels.reason }}"
          description: "A sender's configuration does not match this server's, or an address has changed."
          action: "Compare the configurations. End servers that were removed. The log names the address that sends."

      - alert: MultipaxosFilesRefused
        expr: multipaxos_files_refused > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} refuses new keys or a new certificate"
          description: "A file was changed and cannot be used. The server goes on with the old one, but could not start again."
          action: "Mend the file: multipaxos status says what is wrong with it."

      - alert: MultipaxosCertificateEnds
        expr: multipaxos_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }}: its certificate ends in {{ $value | humanizeDuration }}"
          description: "The certificate expires soon, and clients will then refuse the server."
          action: "Put a new certificate in the place of the old one. The server takes it without a restart."

      - alert: MultipaxosDiskNearlyFull
        expr: |
          multipaxos_disk_free_bytes < 2 * multipaxos_state_bytes
          or (multipaxos_disk_free_bytes < 0.05 * multipaxos_disk_size_bytes) < 5e9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanize1024 }}B of disk left"
          description: "A server that cannot save stops. It needs room for a second copy of its state."
          action: "Make room, or move the state to a larger disk while the server is stopped."
