"""Monitoring and administration of a running node.

- `health`: the checks behind /v1/cluster.
- `health_problems`: the code and text of each problem that any of these packages reports.
- `telemetry`: metrics, traces, and the log of slow and failed requests.
- `audit`: the audit log.
- `output`: writing of logs that never blocks the event loop.
- `certificates`: loading and reloading of TLS certificates, and their expiry dates.
- `leader`: the leader's own log entries, member removal and leadership transfer.
- `restarts`: the probe and the delayed stop that protect the quorum during a rollout.
- `majority`: the rule by which a node may stop.
- `timers`: the timers of periodic checks.
"""
