"""`Saga(around=)`, by itself and with the real packages of Sentry and OpenTelemetry."""

import asyncio
import json
import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from raftcoord.client import Client, Message, Saga, StepRefused
from raftcoord.testing import MemoryCluster
from tests.contrib.failing_runs import FAILING, MODES, REFUSED, attempt_twice
from tests.contrib.harness import packages
from tests.project.runner import ROOT

ABORTING = {"charge": [StepRefused("declined")]}


class Checkout:
    """A saga with two steps and both hooks, and one run of it.

    Args:
        errors: by function, the exceptions of its first calls.

    Attributes:
        calls: the names of the functions that were called. `around` may add its own.
    """

    def __init__(
        self, cluster: MemoryCluster, client: Client, mode: str, errors: Any, around: Any
    ) -> None:
        self.calls: list[str] = []
        self._cluster = cluster
        self._client = client
        self._mode = mode
        self._errors = {name: list(each) for name, each in errors.items()}
        self._saga = saga = Saga("checkout", around=around)
        for step, undo in ("reserve", "release"), ("charge", "refund"):
            saga.step(self._function(step), name=step).undo(self._function(undo))
        saga.on_commit(self._function("ship"), name="ship")
        saga.on_abort(self._function("cancel"), name="cancel")
        self.run = saga.start(client)

    def _function(self, name: str) -> Any:
        def plain(message: Message) -> str:
            self.calls.append(name)
            if self._errors.get(name):
                raise self._errors[name].pop(0)
            return name

        async def coroutine(message: Message) -> str:
            return plain(message)

        return plain if self._mode == "threads" else coroutine

    def attempt(self) -> str | None:
        """Attempt the run once. Return its decision if it is finished."""

        async def in_loop() -> None:
            async with self._cluster.async_client() as client:
                await self._saga.work(client, once=True)

        if self._mode == "threads":
            self._saga.work(self._client, once=True)
        else:
            asyncio.run(in_loop())
        return self.run.wait(0, until="finished")

    def recorded_errors(self) -> list[str]:
        parts = self._client.transaction_state(self.run.id)["participants"].values()
        return [one["text"] for part in parts for one in part.get("attempts", ()) if one["failed"]]


@pytest.fixture(params=MODES)
def new_checkout(
    request: pytest.FixtureRequest, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> Any:
    return lambda *given: Checkout(raftcoord_cluster, raftcoord_client, request.param, *given)


def logged_errors(caplog: pytest.LogCaptureFixture) -> list[BaseException | None]:
    return [record.exc_info[1] for record in caplog.records if record.exc_info]


@pytest.mark.parametrize(
    ("errors", "decision", "functions"),
    [
        ({}, "commit", "reserve charge ship"),
        (ABORTING, "abort", "reserve charge refund release cancel"),
    ],
)
def test_wraps_each_function_and_sees_no_refusal(
    new_checkout: Any, errors: Any, decision: str, functions: str
) -> None:
    @contextmanager
    def around(message: Message) -> Iterator[None]:
        checkout.calls.append("enter")
        yield
        checkout.calls.append("exit")  # skipped if it sees an exception

    checkout = new_checkout(errors, around)
    assert checkout.attempt() == decision
    assert checkout.calls == [
        each for name in functions.split() for each in ("enter", name, "exit")
    ]
    assert checkout.run.results["reserve"] == "reserve"


@pytest.mark.parametrize(
    ("function", "error", "decision"),
    [
        ("reserve", OSError("down"), "commit"),
        ("ship", OSError("down"), "commit"),
        ("ship", StepRefused("a hook cannot refuse"), "commit"),
        ("refund", OSError("down"), "abort"),
        ("refund", StepRefused("an undo cannot refuse"), "abort"),
        ("cancel", OSError("down"), "abort"),
    ],
)
def test_sees_a_failure_and_cannot_swallow_it(
    new_checkout: Any,
    caplog: pytest.LogCaptureFixture,
    function: str,
    error: Exception,
    decision: str,
) -> None:
    seen = []

    @contextmanager
    def around(message: Message) -> Iterator[None]:
        try:
            yield
        except Exception as failure:  # noqa: BLE001  # it tries to swallow all
            seen.append((failure, logged_errors(caplog)))

    checkout = new_checkout({function: [error]} | (ABORTING if decision == "abort" else {}), around)
    assert checkout.attempt() is None
    assert seen == [(error, [error])], "the failure is logged inside around"
    assert logged_errors(caplog) == [error]
    assert len(checkout.recorded_errors()) == 1
    assert checkout.attempt() == decision
    assert checkout.calls.count(function) == 2


@pytest.mark.parametrize("place", ["call", "enter", "exit"])
@pytest.mark.parametrize("participant", ["reserve", "ship"])
def test_its_own_failure_is_a_failed_attempt(
    new_checkout: Any, caplog: pytest.LogCaptureFixture, participant: str, place: str
) -> None:
    error = RuntimeError("the tracer is broken")
    unraised = [error]

    def reach(here: str, message: Message) -> None:
        if here == place and message.participant.endswith(participant):
            with suppress(IndexError):
                raise unraised.pop()

    @contextmanager
    def manager(message: Message) -> Iterator[None]:
        reach("enter", message)
        yield
        reach("exit", message)

    def around(message: Message) -> Any:
        reach("call", message)
        return manager(message)

    checkout = new_checkout({}, around)
    assert checkout.attempt() is None
    assert logged_errors(caplog) == [error]
    assert ["the tracer is broken" in text for text in checkout.recorded_errors()] == [True]
    assert checkout.attempt() == "commit"
    assert checkout.calls.count(participant) == (2 if place == "exit" else 1)


def orders_in(text: str) -> set[str]:
    return set(re.findall(r"order-\d", text))


@pytest.mark.parametrize("mode", MODES)
def test_opentelemetry_gets_one_span_for_each_attempt(mode: str) -> None:
    exporter = InMemorySpanExporter()
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    tracer = provider.get_tracer("shop")

    def mark(order: str) -> None:
        trace.get_current_span().set_attribute("order", order)

    attempt_twice(mode, lambda message: tracer.start_as_current_span(message.participant), mark)
    spans = exporter.get_finished_spans()
    assert {span.parent for span in spans} == {None}
    assert len({span.context.trace_id for span in spans}) == len(spans)
    failed = [span for span in spans if not span.status.is_ok]
    assert Counter(span.attributes["order"] for span in failed) == dict.fromkeys(FAILING, 2)
    for span in failed:
        assert [event.name for event in span.events] == ["exception"]
        assert orders_in(span.to_json()) == {span.attributes["order"]}
    others = [(span.name, span.attributes.get("order")) for span in spans if span.status.is_ok]
    assert others == [("charge", REFUSED), ("charge", None), ("(on_abort) cancel", None)]


@pytest.fixture(scope="module")
def sentry_events() -> dict[str, list[Any]]:
    """Provide the events of each case of `failing_runs.main`."""
    packages.load("sentry_sdk")
    environment = {name: value for name, value in os.environ.items() if "SENTRY" not in name}
    done = subprocess.run(
        [sys.executable, "-m", "tests.contrib.failing_runs"],
        env=environment | {"PYTHONPATH": f"{ROOT}{os.pathsep}{packages.folder()}"},
        capture_output=True,
        text=True,
        timeout=200,
    )
    assert done.returncode == 0, done.stderr[-4_000:]
    return json.loads(done.stdout)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("case", ["capture", "capture and log", "log"])
def test_sentry_gets_one_event_for_each_failed_attempt(
    sentry_events: dict[str, list[Any]], case: str, mode: str
) -> None:
    events = sentry_events[f"{case} in {mode}"]
    assert Counter(event["tags"]["order"] for event in events) == dict.fromkeys(FAILING, 2)
    for event in events:
        order = event["tags"]["order"]
        assert orders_in(json.dumps(event)) == {order}
        assert event["exception"]["values"][-1]["value"] == order
        assert [one.get("message") for one in event["breadcrumbs"]["values"]].count(order) == 1
        assert case == "log" or event["tags"]["run"] == f"steps/checkout/{order}"
