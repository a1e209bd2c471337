# docs/operations/monitoring.md explains each alert. If one scrape job has several clusters, give their targets a label such as `cluster`.
groups:
  - name: raftkv
    rules:
      - alert: RaftkvMembersDown
        expr: max without (endpoint) (sum without (instance, pod) (up{job=~".*etcd.*"} == bool 0)) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} members do not respond"
          description: Run `raftkv doctor`, then restart or replace the members.
      # A member without a scrape target, such as a Pending pod, has no `up` series.
      - alert: RaftkvMemberUnreachable
        expr: min without (instance, pod, Local) (etcd_network_active_peers{job=~".*etcd.*"}) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: another member cannot reach member {{ $labels.Remote }}"
          description: Run `raftkv doctor`, then restart or replace that member.
      - alert: RaftkvInsufficientMembers
        expr: sum without (instance, pod) (up{job=~".*etcd.*"} == bool 1) < ((count without (instance, pod) (up{job=~".*etcd.*"}) + 1) / 2)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: only {{ $value }} members are up, no quorum"
          description: All writes fail. Restart the other members.
      - alert: RaftkvNoLeader
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: It cannot reach a quorum at the peer URLs.
      - alert: RaftkvLeaderChanges
        expr: increase((max without (instance, pod) (etcd_server_leader_changes_seen_total{job=~".*etcd.*"}))[15m:1m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} leader changes within 15 minutes"
          description: Check for slow disks, CPU starvation and packet loss.
      - alert: RaftkvFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m]) * 900 > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} proposals failed within 15 minutes"
          description: The cluster was without a quorum, or overloaded.
      - alert: RaftkvFailedRequests
        expr: 100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*etcd.*",grpc_method!~"Lock|Campaign|Barrier|Quorum|Defragment|Compact|Hash|HashKV",grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} % of {{ $labels.grpc_method }} fail"
          description: Check the log of the member, and run `raftkv doctor`.
      - alert: RaftkvRequestsSlow
        expr: histogram_quantile(0.99, sum without (grpc_type) (rate(grpc_server_handling_seconds_bucket{job=~".*etcd.*",grpc_method!~"Lock|Campaign|Barrier|Quorum|Defragment|Compact|Hash|HashKV",grpc_type="unary"}[5m]))) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: p99 latency of {{ $labels.grpc_method }} is {{ $value }} s"
          description: Check sync times, round trips and the lag of the event loop.
      - alert: RaftkvSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: p99 fsync latency is {{ $value }} s"
          description: Use a dedicated disk. A slow leader increases latency, slow followers reduce availability.
      - alert: RaftkvSlowNetwork
        # An election timeout above the default raises the threshold. A bucket can double the measured time.
        expr: >
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.15
          unless histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m]))
          <= ignoring (To) group_left () 0.25 * (raftkv_election_timeout_seconds{job=~".*etcd.*"} > 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: round trips to {{ $labels.To }} take {{ $value }} s"
          description: Above a tenth of the election timeout, leaders may change.
      - alert: RaftkvMemberLagging
        expr: etcd_server_proposals_committed_total{job=~".*etcd.*"} - etcd_server_proposals_applied_total{job=~".*etcd.*"} > 5000 or etcd_server_proposals_committed_total{job=~".*etcd.*"} - ignoring (To) group_right () raftkv_follower_match_index{job=~".*etcd.*"} > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ or $labels.To $labels.instance }} is {{ $value }} entries behind"
          description: Its disk, CPU or network is slower than that of the other members.
      - alert: RaftkvQuotaLow
        expr: 100 * etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} / (etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0) > 90
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} % of the quota is used"
          description: At 100 %, writes are rejected. Compact, delete keys, or raise --quota-backend-bytes.
      - alert: RaftkvTenantRefused
        expr: max without (instance, pod) (increase(raftkv_quota_refused_total{job=~".*etcd.*"}[10m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The quota of {{ $labels.prefix }} rejects requests"
          description: "`raftkv quota list` shows its usage. Delete keys under the prefix, or raise the quota."
      - alert: RaftkvAlarm
        expr: etcd_debugging_server_alarms{job=~".*etcd.*"} == 1
        labels: {severity: critical}
        annotations:
          summary: "member {{ $labels.server_id }}: {{ $labels.alarm_type }}"
          description: The cluster rejects writes. `raftkv doctor` advises what to do.
      - alert: RaftkvClockSkew
        expr: abs(raftkv_peer_clock_ahead_seconds{job=~".*etcd.*"}) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock of {{ $labels.To }} is {{ $value }} s ahead"
          description: Check NTP. Raft does not depend on clocks, but certificates, tokens and logs do.
      - alert: RaftkvCertificateEnds
        expr: raftkv_certificate_expiry_timestamp_seconds{job=~".*etcd.*"} - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the certificate for {{ $labels.use }}s expires within a week"
          description: Renew it and replace the files. The member reloads them without a restart.
      - alert: RaftkvAuthorityEnds
        # Earlier than for a member's certificate, because all clients need the new file too.
        expr: raftkv_ca_expiry_timestamp_seconds{job=~".*etcd.*"} - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the CA {{ $labels.issuer }} for {{ $labels.use }}s expires within 30 days"
          description: Renew it, and replace its certificate on all members and clients.
      - alert: RaftkvRevocationListEnds
        expr: raftkv_crl_expiry_timestamp_seconds{job=~".*etcd.*"} - time() < 3 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the revocation list for {{ $labels.use }}s expires within three days"
          description: From then on, all new connections are rejected. Replace the file; the member reloads it without a restart.
      - alert: RaftkvUnevenVersions
        expr: count without (instance, pod, version) (count without (instance, pod) (raftkv_version{job=~".*etcd.*"})) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} runs {{ $value }} versions"
          description: Finish the upgrade.
      - alert: RaftkvLoopLag
        expr: histogram_quantile(0.99, rate(raftkv_loop_lag_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the event loop is {{ $value }} s late"
          description: The process does not get enough CPU, or requests are very large.
      - alert: RaftkvTooManyJobs
        expr: max without (instance, pod) (100 * raftkv_jobs_kept{job=~".*etcd.*"} / raftkv_jobs_limit{job=~".*etcd.*"}) >= 80
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} % of --max-jobs are in use"
          description: At the limit, closed jobs lose their checkpoints, then new jobs are rejected. Remove old ones with `raftkv job remove`.
      - alert: RaftkvJobDoesNotForm
        # Keep the time below join_timeout, after which the nodes give up. A partitioned member keeps an old state.
        expr: >
          time() - max without (instance, pod, state) (raftkv_job_state_since_timestamp_seconds{job=~".*etcd.*", state="waiting"}
          unless ignoring (training_job, state) max_over_time(etcd_server_has_leader{job=~".*etcd.*"}[1m]) == 0) > 300
        labels: {severity: warning}
        annotations:
          summary: "Training job {{ $labels.training_job }} has waited for its nodes for five minutes"
          description: "`raftkv job show {{ $labels.training_job }}` names the nodes that are missing."
      - alert: RaftkvJobAbandoned
        # The scheduler has five minutes to replace the nodes. The job stays open, so the alert expires after an hour.
        expr: >
          (time() - max without (instance, pod) (raftkv_job_state_since_timestamp_seconds{job=~".*etcd.*", state="abandoned"}
          unless ignoring (training_job, state) max_over_time(etcd_server_has_leader{job=~".*etcd.*"}[1m]) == 0) > 300) < 3900
        labels: {severity: warning}
        annotations:
          summary: "Training job {{ $labels.training_job }} has lost all of its nodes"
          description: "`raftkv job history {{ $labels.training_job }}` names the cause. Launch the job again, or close it."
      - alert: RaftkvJobPausedAfterFailure
        # The scheduler has 15 minutes to requeue the job. It stays paused, so the alert expires after an hour.
        expr: >
          (time() - max without (instance, pod) (raftkv_job_paused_after_failure_timestamp_seconds{job=~".*etcd.*"}
          unless ignoring (training_job) max_over_time(etcd_server_has_leader{job=~".*etcd.*"}[1m]) == 0) > 900) < 4500
        labels: {severity: warning}
        annotations:
          summary: "Training job {{ $labels.training_job }} was stopped after a failure, and has not resumed"
          description: "`raftkv job show {{ $labels.training_job }}` names the cause. Launch the job again, or close it."
      - alert: RaftkvJobFailed
        expr: time() - max without (instance, pod) (raftkv_job_state_since_timestamp_seconds{job=~".*etcd.*", state="failed"}) < 3600
        labels: {severity: warning}
        annotations:
          summary: "Training job {{ $labels.training_job }} has failed"
          description: "`raftkv job show {{ $labels.training_job }}` names the cause."
      - alert: RaftkvJobStandsStill
        expr: >
          time() - max without (instance, pod) (raftkv_job_state_since_timestamp_seconds{job=~".*etcd.*", state="standstill"}
          unless ignoring (training_job, state) max_over_time(etcd_server_has_leader{job=~".*etcd.*"}[1m]) == 0) > 900
        labels: {severity: warning}
        annotations:
          summary: "Training job {{ $labels.training_job }} has stood still for 15 minutes"
          description: "`raftkv job stacks {{ $labels.training_job }}` shows where its ranks are."
      - alert: RaftkvJobKeepsRestarting
        expr: >
          max without (instance, pod) (raftkv_job_restarts{job=~".*etcd.*"} - min_over_time(raftkv_job_restarts{job=~".*etcd.*"}[1h])
          unless ignoring (state) raftkv_job_state{job=~".*etcd.*", state=~"succeeded|failed|canceled|paused"}) >= 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Training job {{ $labels.training_job }} has had {{ $value }} failed rounds within an hour"
          description: "`raftkv job history {{ $labels.training_job }}` names their causes."
