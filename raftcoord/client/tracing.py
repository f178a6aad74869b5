"""The trace that a request belongs to, for programs that use OpenTelemetry."""

import sys


def passed_on() -> dict[str, str]:
    """Return the headers that propagate the current OpenTelemetry span (W3C Trace Context).

    The result is empty unless the program has imported OpenTelemetry. It is also empty once the
    span has ended, so later lease renewals are not attributed to it.
    """
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None:
        return {}
    span = trace.get_current_span()
    if not span.is_recording():
        return {}
    own = span.get_span_context()
    return {"traceparent": f"00-{own.trace_id:032x}-{own.span_id:016x}-{own.trace_flags:02x}"}
