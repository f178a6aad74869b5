"""Measurements of a node and its requests.

- `metrics`: Prometheus metrics.
- `pollers`: the faults that the workers of pollers publish, summed for the metrics.
- `request_metrics`: request counts and latencies.
- `request_log`: log lines for slow and failed requests.
- `traces`: OpenTelemetry spans.
"""
