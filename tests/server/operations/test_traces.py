"""Spans for traced requests and their replication, and span export."""

import gzip
import json
import shlex
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import SpanKind, StatusCode

from raftcoord.client import Client
from raftcoord.errors import ConfigInvalid
from raftcoord.local.commands.up import PROGRAM
from raftcoord.server.config.config import load
from raftcoord.server.operations.telemetry import traces
from raftcoord.server.operations.telemetry.traces import open_traces
from tests.cluster.harness import LocalCluster, wait_for
from tests.server.harness import Harness, in_loop, served, until
from tests.server.operations.helpers import PARENT, TRACE, traced
from tests.server.process.helpers import GOOD

ACQUIRE = {"owner": "a", "ttl": 9}


@in_loop
async def test_a_request_is_a_span_of_its_callers_trace() -> None:
    server = Harness()
    made, exporter = traced(server)
    async with served(server=server):
        await server.acquire("x", "a")
        assert exporter.get_finished_spans() == (), "it belongs to no trace"
        marks: list[str] = []
        propose = server.node.propose

        def marked(*values: Any, mark: str = "", **how: Any) -> None:
            marks.append(mark)
            propose(*values, **how)

        server.node.propose = marked  # type: ignore[method-assign]
        reply = await server.request(
            "POST", "/v1/locks/y/acquire", ACQUIRE, {"traceparent": PARENT, "X-Request-Id": "mine"}
        )
        server.node.faults.append("overloaded")
        await server.request("POST", "/v1/locks/z/acquire", ACQUIRE, {"traceparent": PARENT})
        unsampled = {"traceparent": PARENT[:-1] + "0"}
        await server.request("POST", "/v1/locks/z/acquire", ACQUIRE, unsampled)
    span, refused = exporter.get_finished_spans()
    assert (span.name, span.kind) == ("POST /v1/locks/{name}/acquire", SpanKind.SERVER)
    assert span.context is not None
    assert span.parent is not None
    assert f"{span.context.trace_id:032x}" == TRACE
    assert f"{span.parent.span_id:016x}" == PARENT.split("-")[2]
    assert dict(span.attributes or {}) == {
        "http.request.method": "POST",
        "url.path": "/v1/locks/y/acquire",
        "http.route": "/v1/locks/{name}/acquire",
        "http.response.status_code": 200,
        "raftcoord.request_id": "mine",
        "raftcoord.revision": int(reply.headers["raftcoord-revision"]),
    }
    assert (refused.status.status_code, refused.status.description) == (
        StatusCode.ERROR,
        "overloaded",
    )

    made.carried(marks[0], 0.25, 1.0, 7)
    made.carried("mine", 0.25, 1.0, 7)  # a request id without a trace
    (log,) = exporter.get_finished_spans()[2:]
    assert log.parent is not None
    assert log.parent.span_id == span.context.span_id
    assert (log.start_time or 0) + 10**9 == log.end_time
    assert log.events[0].timestamp == (log.start_time or 0) + 10**9 // 4


@in_loop
async def test_a_disconnected_request_has_a_span() -> None:
    server = Harness()
    _, exporter = traced(server)
    async with served(server=server):
        await server.acquire("x", "a")
        connection = await server.connect()
        wait = {**ACQUIRE, "owner": "b", "wait": 60}
        connection.send("POST", "/v1/locks/x/acquire", wait, {"traceparent": PARENT})
        await until(lambda: len(server.gateway.acquires) == 1)
        connection.close()
        await until(lambda: len(exporter.get_finished_spans()) == 1)


# Export.


class Receiver:
    """Fake OTLP/HTTP collector that records spans as (node, name, id, parent id)."""

    def __init__(self) -> None:
        self.spans: list[tuple[str, str, bytes, bytes]] = []
        self.attributes: list[dict[str, str]] = []
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                if self.headers["Content-Encoding"] == "gzip":
                    body = gzip.decompress(body)
                assert self.path == traces.PATH
                receiver.take(ExportTraceServiceRequest.FromString(body))
                self.send_response(200)
                self.end_headers()

            def log_message(self, *values: Any) -> None:
                """Suppress the access log."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"

    def take(self, sent: Any) -> None:
        for group in sent.resource_spans:
            values = {one.key: one.value.string_value for one in group.resource.attributes}
            self.attributes.append(values)
            for scope in group.scope_spans:
                for span in scope.spans:
                    place = span.span_id, span.parent_span_id
                    self.spans.append((values["service.instance.id"], span.name, *place))


@contextmanager
def receiving() -> Iterator[Receiver]:
    receiver = Receiver()
    thread = threading.Thread(target=receiver.server.serve_forever)
    thread.start()
    try:
        yield receiver
    finally:
        receiver.server.shutdown()
        thread.join()
        receiver.server.server_close()


def test_a_request_is_followed_from_its_caller_through_a_follower_to_the_leader(
    tmp_path: Path,
) -> None:
    cluster = LocalCluster(tmp_path, fake=False)
    tracer = TracerProvider().get_tracer("test")
    with receiving() as receiver:
        spans = receiver.spans
        cluster.environment |= {
            # By default the nodes may run in `.venv`, which need not have OpenTelemetry.
            PROGRAM: shlex.join([sys.executable, "-m", "raftcoord"]),
            "OTEL_EXPORTER_OTLP_ENDPOINT": receiver.url,
            "OTEL_BSP_SCHEDULE_DELAY": "50",
        }
        try:
            cluster.up()
            leader = cluster.status()["leader"]
            follower = "n1" if leader != "n1" else "n2"
            url = f"http://127.0.0.1:{cluster.port + int(follower[1]) - 1}"
            request = urllib.request.Request(
                f"{url}/v1/locks/x/acquire",
                json.dumps(ACQUIRE).encode(),
                {"Content-Type": "application/json", "traceparent": PARENT},
            )
            with urllib.request.urlopen(request, timeout=60) as reply:
                assert reply.headers["X-Request-Id"] == TRACE
            wait_for(lambda: len(spans) == 2, "the spans of both nodes")
            with Client(url) as client, tracer.start_as_current_span("work") as work:
                with client.lock("y"):
                    own = work.get_span_context().span_id.to_bytes(8)
            wait_for(lambda: any(span[3] == own for span in spans), "the client's request")
        finally:
            cluster.close()
    assert {one["service.name"] for one in receiver.attributes} == {"raftcoord"}
    (request_span,) = [span for span in spans[:2] if span[1] != "raftcoord log"]
    (log,) = [span for span in spans[:2] if span[1] == "raftcoord log"]
    assert (request_span[0], request_span[3].hex()) == (follower, PARENT.split("-")[2])
    assert (log[0], log[3]) == (leader, request_span[2])


def test_otel_variables_enable_and_disable_tracing(tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(b"0123456789abcdef")
    (tmp_path / "n1.toml").write_text(GOOD)
    path = str(tmp_path / "n1.toml")
    there = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://collector:4318"}
    assert load(path, {}).spans is None
    assert load(path, there).spans == ""
    assert load(path, there | {"OTEL_TRACES_EXPORTER": "none"}).spans is None
    own = {"RAFTCOORD_TELEMETRY_ENDPOINT": "http://other:4318"}
    assert load(path, there | own).spans == "http://other:4318"
    assert load(path, {"OTEL_TRACES_EXPORTER": "console, OTLP"}).spans == ""
    assert load(path, there | {"OTEL_TRACES_EXPORTER": "zipkin"}).spans is None
    for off in ({"OTEL_TRACES_EXPORTER": "None"}, {"OTEL_SDK_DISABLED": "TRUE"}):
        assert load(path, there | own | off).spans is None
    assert load(path, there | {"OTEL_SDK_DISABLED": "1"}).spans == "", "only true disables it"


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., dict[str, str]]]:
    """Yield a function that exports a span under given variables and returns its resource."""
    with receiving() as receiver:

        def send(**environment: str) -> dict[str, str]:
            for name, value in {"http_proxy": "http://127.0.0.1:1", **environment}.items():
                monkeypatch.setenv(name, value.replace("COLLECTOR", receiver.url))
            made = open_traces(
                "" if environment.get("OTEL_EXPORTER_OTLP_ENDPOINT") else receiver.url, "n1", "c"
            )
            assert made is not None
            made._tracer.start_span("x").end()
            made.close()
            return receiver.attributes.pop()

        yield send


def test_resource_attributes_have_defaults_that_variables_override(
    sent: Callable[..., dict[str, str]],
) -> None:
    """Also checks that a local collector is reached without the proxy."""
    own = {"service.name": "raftcoord", "service.namespace": "c", "service.instance.id": "n1"}
    assert own.items() <= sent().items()
    given = "service.name=locks,service.namespace=shop,deployment.environment.name=test"
    found = sent(OTEL_RESOURCE_ATTRIBUTES=given, OTEL_EXPORTER_OTLP_ENDPOINT="COLLECTOR/")
    names = (
        "service.name",
        "service.namespace",
        "service.instance.id",
        "deployment.environment.name",
    )
    assert [found[name] for name in names] == ["locks", "shop", "n1", "test"]
    assert sent(OTEL_SERVICE_NAME="mine")["service.name"] == "mine"


def test_an_unsupported_protocol_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
    assert open_traces("", "n1", "c") is None
    assert "OTEL_EXPORTER_OTLP_PROTOCOL is grpc" in caplog.text


def test_missing_packages_are_reported(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)
    assert open_traces(None, "n1", "c") is None
    assert open_traces("", "n1", "c") is None
    assert "opentelemetry-sdk" in caplog.text
    with pytest.raises(ConfigInvalid, match=r"telemetry\.endpoint.*pip install opentelemetry"):
        open_traces("http://collector:4318", "n1", "c")
