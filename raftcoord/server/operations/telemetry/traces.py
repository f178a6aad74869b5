"""OpenTelemetry spans for requests, and for their replication on the leader.

A node only continues traces started by clients (W3C Trace Context), so untraced requests cost
nothing. OpenTelemetry's packages are imported only if tracing is enabled. The standard
OTEL_ variables control sampling and export.
"""

import logging
import os
import threading
import time
from typing import Any, Final
from urllib.parse import urlsplit

from raftcoord.errors import ConfigInvalid
from raftcoord.server.config.keys import is_loopback
from raftcoord.server.gateway.request_ids import TRACE, split_marks
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Route

_log = logging.getLogger("raftcoord.traces")

PATH: Final = "/v1/traces"
CLOSE_TIMEOUT: Final = 1.0
"""Seconds to wait for the last spans to be exported at shutdown."""


class Traces:
    """Span factory of one node, on top of an OpenTelemetry tracer provider."""

    def __init__(self, provider: Any) -> None:
        from opentelemetry import trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self._api = trace
        self._provider = provider
        self._tracer = provider.get_tracer("raftcoord")
        self._context = TraceContextTextMapPropagator().extract

    def begin(self, request: Request) -> Any:
        """Start a request's span. Return None if the request is untraced or not sampled."""
        if TRACE not in request.headers:
            return None
        span = self._tracer.start_span(
            request.method,
            context=self._context(request.headers),
            kind=self._api.SpanKind.SERVER,
            attributes={
                "http.request.method": request.method,
                "url.path": request.logged_path,
            },
        )
        if not span.is_recording():
            return None
        own = span.get_span_context()
        request.mark = f"{request.id} 00-{own.trace_id:032x}-{own.span_id:016x}-01"
        return span

    def end(self, span: Any, request: Request, route: Route | None, response: Response) -> None:
        """Add the response's attributes to the span and end it."""
        if route is not None:
            span.update_name(f"{route.method} {route.path}")
            span.set_attribute("http.route", route.path)
        span.set_attribute("http.response.status_code", response.status)
        if request.id:
            span.set_attribute("raftcoord.request_id", request.id)
        if response.revision:
            span.set_attribute("raftcoord.revision", response.revision)
        if response.status >= 500:
            span.set_status(self._api.StatusCode.ERROR, str(response.value.get("type")))
        span.end()

    def carried(self, mark: str, appended: float, applied: float, revision: int) -> None:
        """Emit a span for each traced command of an entry that this leader has applied.

        Args:
            mark: the entry's combined marks; see `gateway.request_ids`.
            appended: seconds from the start of the span until the entry was appended.
            applied: seconds until it was applied.
            revision: revision of the entry's first command.
        """
        ended = time.time_ns()  # spans use the wall clock; correctness does not depend on it
        began = ended - int(applied * 1e9)
        for parent, number in split_marks(mark):
            span = self._tracer.start_span(
                "raftcoord log",
                context=self._context({TRACE: parent}),
                start_time=began,
                attributes={"raftcoord.revision": revision + number},
            )
            span.add_event("appended", timestamp=began + int(appended * 1e9))
            span.end(ended)

    def close(self) -> None:
        """Export the remaining spans and shut down."""
        last = threading.Thread(target=self._provider.shutdown, daemon=True)
        last.start()
        last.join(CLOSE_TIMEOUT)


def open_traces(endpoint: str | None, node: str, cluster: str) -> Traces | None:
    """Set up tracing. Return None if it is disabled.

    Args:
        endpoint: base URL for OTLP over HTTP; "" to use the OTEL_ variables; None to disable.

    Raises:
        ConfigInvalid: `endpoint` is a URL but the packages are missing. With "" this is only
            logged, because the variables may be meant for other programs.
    """
    if endpoint is None:
        return None
    try:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import OTELResourceDetector, Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
        from requests import Session
    except ImportError as error:
        packages = "opentelemetry-sdk opentelemetry-exporter-otlp-proto-http"
        text = f"spans need OpenTelemetry ({error}): pip install {packages}"
        if endpoint:
            raise ConfigInvalid(
                f"telemetry.endpoint: {text}", field="telemetry.endpoint"
            ) from error
        _log.warning("%s: no spans are sent: %s", node, text)
        return None
    if not endpoint and (protocol := _variable("PROTOCOL")) not in ("", "http/protobuf"):
        _log.warning(
            "%s: no spans are sent: OTEL_EXPORTER_OTLP_PROTOCOL is %s; allowed: http/protobuf",
            node,
            protocol,
        )
        return None
    own = {"service.name": "raftcoord", "service.namespace": cluster, "service.instance.id": node}
    # OTEL_RESOURCE_ATTRIBUTES and OTEL_SERVICE_NAME override these defaults.
    given = OTELResourceDetector().detect().attributes
    resource = Resource.create({name: own[name] for name in own.keys() - given.keys()})
    url = endpoint.rstrip("/").removesuffix(PATH) + PATH if endpoint else None
    session = Session()
    # A proxy in http_proxy cannot reach a collector on this machine.
    session.trust_env = not is_loopback(
        urlsplit(url or _variable("ENDPOINT")).hostname or "localhost"
    )
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    exporter = OTLPSpanExporter(endpoint=url, session=session)
    provider.add_span_processor(BatchSpanProcessor(exporter))
    return Traces(provider)


def _variable(name: str) -> str:
    """Return an OTLP exporter variable, preferring the trace-specific one."""
    both = (f"OTEL_EXPORTER_OTLP_TRACES_{name}", f"OTEL_EXPORTER_OTLP_{name}")
    return next((text for one in both if (text := os.environ.get(one, "").strip())), "")
