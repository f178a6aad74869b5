"""Measurements of a node and its requests.

- `metrics`: Prometheus metrics.
- `request_metrics`: request counts and latencies.
- `request_log`: log lines for slow and failed requests.
- `traces`: OpenTelemetry spans.
"""
