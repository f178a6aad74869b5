"""Monitoring and administration of a running node.

- `metrics`, `request_metrics`: Prometheus metrics.
- `health`, `health_problems`: the checks behind /v1/cluster, and each problem's code and text.
- `backlog`: owed handoffs, failing callbacks and the backup's age, for problems and metrics.
- `capacity`: how long the memory budget lasts, and when to warn.
- `disk_monitor`: the members whose disks stay slow.
- `shares`: the identities that hold their whole share of a limit.
- `memory_limit`: whether the budget fits into the memory that the system allows.
- `request_log`, `traces`: slow and failed requests, and OpenTelemetry spans.
- `audit`, `audit_file`: the audit log.
- `line_writer`, `stderr`: output that never blocks the event loop.
- `certificates`, `expiry`: loading and reloading of TLS certificates, and their expiry dates.
- `members`: member removal and leadership transfer.
- `restarts`: the probe and the delayed stop that protect the quorum during a rollout.
- `majority`: the rule by which a node may stop.
- `leader_duties`: log entries that the leader appends by itself.
"""
