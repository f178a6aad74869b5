"""Spans for OpenTelemetry: of requests that come with a trace (W3C Trace Context), and of their way
through the log on the leader. A node goes on with the traces of its callers and begins none: all
other requests cost nothing.

The packages are those of `raftcoord[otel]`; they are imported where spans are wanted, and nowhere
else. How they are sampled and sent, the standard OTEL_ variables say.
"""

import logging
import os
import threading
import time
from typing import Any, Final
from urllib.parse import urlsplit

from raftcoord.errors import ConfigInvalid
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.config.keys import is_loopback
from raftcoord.server.gateway.request_ids import TRACE, split_marks

_log = logging.getLogger("raftcoord.traces")

PATH: Final = "/v1/traces"
LAST_WORD: Final = 1.0
"""Seconds for the last spans to leave when the node ends."""


class Traces:
    """Makes the spans of a node. provider: OpenTelemetry's, which knows where they go."""

    def __init__(self, provider: Any) -> None:
        from opentelemetry import trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self._api = trace
        self._provider = provider
        self._tracer = provider.get_tracer("raftcoord")
        self._context = TraceContextTextMapPropagator().extract

    def begin(self, call: Request) -> Any:
        """The span of a request; None where it belongs to no trace, or that is not recorded."""
        if TRACE not in call.request.headers:
            return None
        span = self._tracer.start_span(
            call.method,
            context=self._context(call.request.headers),
            kind=self._api.SpanKind.SERVER,
            attributes={
                "http.request.method": call.method,
                "url.path": call.target.partition("?")[0],
            },
        )
        if not span.is_recording():
            return None
        own = span.get_span_context()
        call.mark = f"{call.id} 00-{own.trace_id:032x}-{own.span_id:016x}-01"
        return span

    def end(self, span: Any, call: Request, route: Route | None, answer: Response) -> None:
        """The request has its answer."""
        if route is not None:
            span.update_name(f"{route.method} {route.path}")
            span.set_attribute("http.route", route.path)
        span.set_attribute("http.response.status_code", answer.status)
        if call.id:
            span.set_attribute("raftcoord.request_id", call.id)
        if answer.revision:
            span.set_attribute("raftcoord.revision", answer.revision)
        if answer.status >= 500:
            span.set_status(self._api.StatusCode.ERROR, str(answer.value.get("type")))
        span.end()

    def carried(self, mark: str, appended: float, applied: float, revision: int) -> None:
        """The commands of requests went through the log here: see `CoreSettings.carried`."""
        ended = time.time_ns()  # by the clock that spans are measured with; nothing rests on it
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
        """Send what is left, and end."""
        last = threading.Thread(target=self._provider.shutdown, daemon=True)
        last.start()
        last.join(LAST_WORD)


def open_traces(endpoint: str | None, node: str, cluster: str) -> Traces | None:
    """What `telemetry.endpoint` asks for; None where no spans are wanted.

    Args:
        endpoint: the base of a URL for OTLP over HTTP; empty where the standard variables say it.

    Raises:
        ConfigInvalid: the packages are not there. Where only the variables ask, which may be meant
            for others on this machine, the log says it.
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
        text = f"spans need OpenTelemetry ({error}): pip install 'raftcoord[otel]'"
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
    # OTEL_RESOURCE_ATTRIBUTES and OTEL_SERVICE_NAME win over what a program says of itself.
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
    """Return a variable of the OTLP exporter; the one for traces wins over the one for all."""
    both = (f"OTEL_EXPORTER_OTLP_TRACES_{name}", f"OTEL_EXPORTER_OTLP_{name}")
    return next((text for one in both if (text := os.environ.get(one, "").strip())), "")
