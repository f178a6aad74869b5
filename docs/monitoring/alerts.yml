# Prometheus alert rules: list this file under `rule_files`. Name the scrape job raftcoord, or raftcoord-NAME for each
# of several clusters.
groups:
  - name: raftcoord
    rules:
      - alert: RaftcoordHasNoLeader
        expr: max by (job) (raftcoord_is_leader) == 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.job }} has no leader and cannot accept writes."
          what_to_do: "A majority must be running and connected. `raftcoord cluster show` lists the unreachable members."

      - alert: RaftcoordNodeDown
        expr: up{job=~"raftcoord.*"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not respond."
          what_to_do: "Check the node's log. The cluster stays available while a majority is running."

      - alert: RaftcoordToleratesNoFailure
        expr: min by (job) (raftcoord_tolerated_failures and raftcoord_is_leader == 1 and raftcoord_voters > 2) < 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.job }} stops accepting writes if one more voter fails."
          what_to_do: "Stop no node. `raftcoord cluster show` names the members that are down, lagging or full."

      - alert: RaftcoordDiskFull
        expr: raftcoord_disk_full == 1
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          what_to_do: "Free disk space. The node resumes automatically."

      - alert: RaftcoordDiskFills
        expr: predict_linear(raftcoord_disk_spare_bytes[1h], 4 * 3600) < 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 4 hours."
          what_to_do: "Enlarge the disk, or find what fills it."

      - alert: RaftcoordDiskHangs
        expr: raftcoord_disk_hangs == 1
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs, so the node counts for no majority."
          what_to_do: "Check its volume, and stop no other node. The node resumes automatically."

      - alert: RaftcoordProcessorShort
        expr: avg_over_time(raftcoord_processor_short[10m]) > 0.5
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has been short of processor time for most of 10 minutes, so leases can expire."
          what_to_do: "Give the node a core of its own: raise its container's quota, or move other programs away. If its own work fills a core, reduce the load."

      - alert: RaftcoordFileDamaged
        expr: increase(raftcoord_damaged_files_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file."
          what_to_do: "Check its disk. Keep the node running until its log says that the file has been replaced."

      - alert: RaftcoordMetABug
        expr: raftcoord_alarms > 0
        labels: {severity: ticket}
        annotations:
          summary: "A log entry hit a bug and was rolled back on all nodes."
          what_to_do: "`raftcoord cluster show` names the entry. Please report it with the node's log."

      - alert: RaftcoordProblems
        # One alert per code, so that a silence hides no other problem.
        expr: raftcoord_problems_by_code > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has been reporting a problem for 5 minutes: {{ $labels.code }}."
          what_to_do: "Run `raftcoord cluster show` for details."

      - alert: RaftcoordChangesLeaders
        expr: sum by (job) (increase(raftcoord_leader_elections_total[15m])) > 5
        labels: {severity: ticket}
        annotations:
          summary: "Leader elections are unusually frequent."
          what_to_do: "Check the network between the nodes, disk latency and CPU load."

      - alert: RaftcoordDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(raftcoord_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The p99 sync latency of {{ $labels.instance }} exceeds 0.1 s."
          what_to_do: "Every write waits for a sync. Unless raftcoord_processor_short is 1, move the data directory to a faster or dedicated disk."

      - alert: RaftcoordRefusesRequests
        expr: sum by (job) (rate(raftcoord_request_seconds_count{status="503"}[5m])) > 0.01 * sum by (job) (rate(raftcoord_request_seconds_count[5m]))
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "More than 1 % of requests fail with status 503."
          what_to_do: "Check the error types in the responses, and the queues in raftcoord_waiting."

      - alert: RaftcoordCertificateExpiring
        expr: raftcoord_certificate_expiry_seconds < 7 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "A certificate in {{ $labels.file }} of {{ $labels.instance }} expires within a week, or has expired."
          what_to_do: "`raftcoord cluster show` and the node's log name it. Replace it, or remove it if it is unused."

      - alert: RaftcoordCredentialExpiring
        expr: raftcoord_credentials_expiring > 0 and raftcoord_is_leader == 1
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} credentials are near the end of their lifetime."
          what_to_do: "`raftcoord access credentials` lists them. Give each client a new one, then revoke the old one."

      - alert: RaftcoordBackupTooOld
        expr: raftcoord_backup_age_seconds > (raftcoord_backup_max_age_seconds > 0) and raftcoord_is_leader == 1 and raftcoord_level >= 4
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} has no backup within health.max_backup_age."
          what_to_do: "Run `raftcoord snapshot save`, and check its schedule: `journalctl -u raftcoord-backup` on the backup host."

      - alert: RaftcoordHandoffStuck
        expr: max by (job) (raftcoord_handoff_age_seconds and raftcoord_ready == 1) > 60
        labels: {severity: page}
        annotations:
          summary: "A ring member has owed a handoff for a minute, and the keys that it lost have no owner."
          what_to_do: "`raftcoord cluster show` names it. Repair or stop its process; end its session only after the process has stopped."

      - alert: RaftcoordOpenTransactionStuck
        expr: max by (job) (raftcoord_transaction_age_seconds{state="open"}) > 1800
        labels: {severity: ticket}
        annotations:
          summary: "A saga or another transaction has been open for 30 minutes."
          what_to_do: "`raftcoord tx ls --state open` shows the step that it waits for. Check that participant or worker."

      - alert: RaftcoordTransactionsFailing
        expr: max by (job) (raftcoord_transactions_failing) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A step, an undo or a callback has kept failing for 5 minutes."
          what_to_do: "`raftcoord tx ls` shows the participant and its error. Repair it; `raftcoord tx retry` skips the backoff."

      - alert: RaftcoordRelayFailing
        expr: max by (job) (raftcoord_relays_failing and raftcoord_ready == 1) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A worker has been unable to relay a database for 5 minutes, so its outbox and prepared parts may wait."
          what_to_do: "`raftcoord workers` names the worker and the database, and that worker's log has the cause."

      - alert: RaftcoordSagaStepOverdue
        expr: max by (job) (raftcoord_saga_steps_overdue and raftcoord_ready == 1) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A step or an undo of a saga has run for longer than health.max_step_age or its attempt_timeout."
          what_to_do: "`raftcoord cluster show` names the run and its process. Repair what the step waits for, or stop that process. Undo nothing by hand while it runs."

      - alert: RaftcoordSagaRunUnattended
        expr: max by (job) (raftcoord_saga_runs_unattended and raftcoord_ready == 1) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "No worker has taken a due run of a saga for health.max_step_age."
          what_to_do: "`raftcoord cluster show` names the saga. Start `raftcoord worker` for it, or check the log of its workers."

      - alert: RaftcoordPollerFailing
        expr: max by (job, poller, kind) (raftcoord_poller_faults and ignoring (poller, kind) raftcoord_ready == 1) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A poller has reported {{ $labels.kind }} for 5 minutes{{ with $labels.poller }}: {{ . }}{{ end }}."
          what_to_do: "`raftcoord ring members POLLER` shows each worker's last error, and the worker's log has the traceback. The console's list of rings marks the failing pollers."

      - alert: RaftcoordPollerUnattended
        expr: max by (job, poller) (raftcoord_pollers_unattended and ignoring (poller) raftcoord_ready == 1) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A poller has had no worker for 5 minutes{{ with $labels.poller }}: {{ . }}{{ end }}."
          what_to_do: "Start `raftcoord worker` for it, or check the log of its workers. If the poller is retired, run `raftcoord ring delete POLLER`."

      - alert: RaftcoordTransactionsStuck
        expr: max by (job) (raftcoord_transaction_age_seconds{state="committed"}) > 1800
        labels: {severity: ticket}
        annotations:
          summary: "A participant has not acknowledged a commit for 30 minutes."
          what_to_do: "List them with `raftcoord tx ls --state committed`. For a database, run `raftcoord tx recover`."

      - alert: RaftcoordUndoStuck
        expr: max by (job) (raftcoord_transaction_age_seconds{state="undoing"}) > 1800
        labels: {severity: ticket}
        annotations:
          summary: "A participant has not undone its part of an aborted transaction for 30 minutes."
          what_to_do: "`raftcoord tx ls --state undoing` shows the participant and its error. Repair it; `raftcoord tx retry` skips the backoff."

      - alert: RaftcoordCallbacksFailing
        expr: sum by (job) (rate(raftcoord_callback_attempts_total{outcome="failed"}[10m])) > 0.5 * sum by (job) (rate(raftcoord_callback_attempts_total[10m]))
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Most requests to participants have failed for 15 minutes."
          what_to_do: "`raftcoord tx ls --state open` (or committed, undoing) shows the errors. Open sagas abort at their timeout."

      - alert: RaftcoordTransactionsNearLimit
        expr: max by (job) (raftcoord_transaction_bytes / raftcoord_transaction_limit_bytes) > 0.8 or max by (job) (raftcoord_memory_low{feature="transactions"}) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Transactions are running out of space. New ones will get status 429."
          what_to_do: "raftcoord_transactions shows the state that grows. For `over`, shorten the clients' `retention`; otherwise repair the participants. `raftcoord budget` shows the time left and the limits."

      - alert: RaftcoordMemoryLow
        expr: max by (job, feature) (raftcoord_memory_low{feature!="transactions"}) == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The feature {{ $labels.feature }} of {{ $labels.job }} is running out of space. New records will get status 429."
          what_to_do: "`raftcoord budget` shows the time left and the largest owner. Stop that owner, or raise the limit with `raftcoord budget set`."

      - alert: RaftcoordHasNoMemoryBudget
        expr: min by (job) (raftcoord_memory_budget_bytes and raftcoord_level >= 4) == +Inf
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "Nothing keeps the state of {{ $labels.job }} from outgrowing the memory of its nodes."
          what_to_do: "Run `raftcoord budget set --memory SIZE`."

      - alert: RaftcoordKeysForgottenEarly
        expr: min by (job) (raftcoord_remembered_keys_seconds) < 4 * 86400
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} forgets the keys of sagas' runs within four days, so a late repeat runs again."
          what_to_do: "Raise both limits with `raftcoord budget set --memory SIZE --transactions SIZE`, or give a `retention` to the sagas whose keys are not repeated."

      - alert: RaftcoordTransactionsLost
        expr: max by (job) (raftcoord_transactions{state="lost"}) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} was restored with open transactions, which it will not finish."
          what_to_do: "List them with `raftcoord tx ls --state lost`. Finish or undo each by hand, then run `raftcoord tx forget`."

      - alert: RaftcoordOverloaded
        expr: >
          sum by (instance) (rate(raftcoord_refused_total{why!="caller"}[5m])) > 1
          or sum by (instance) (rate(raftcoord_queue_wait_seconds_sum[5m])) > 1000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is overloaded: it rejects requests, or over 1,000 wait on average."
          what_to_do: "Check for other load on the machine, and limit busy clients with `limits.requests_per_second`."

      - alert: RaftcoordAuditIncomplete
        expr: sum by (instance) (increase(raftcoord_audit_lines_total{state="dropped"}[15m])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} dropped audit log lines."
          what_to_do: "Check for a full or slow disk. The audit log records how many lines were dropped, and when."
