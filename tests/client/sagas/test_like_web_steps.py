"""Each option, limit, metric and command of sagas does the same for web steps and Python steps.

docs/reference/sagas.md lists the differences.
"""

import json
import re
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from typing import Any
from urllib.request import urlopen

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import (
    Malformed,
    Message,
    Saga,
    StepRefused,
    TrackedTransaction,
    TransactionExists,
    receive,
)
from raftcoord.client.sagas import worker
from raftcoord.server.saga_callbacks import notes
from tests.cli.helpers import Cli, lines
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster

KEY = "steps/order/42"
HOUR = 3_600


class Shop(ExitStack):
    """Steps `a`, `b`, … and their undos `A`, `B`, …, as web services or as Python functions.

    Attributes:
        script: by function, the results or exceptions of its first attempts.
        calls: the functions that were called, in order.
    """

    def __init__(self, cluster: InspectedCluster, kind: str) -> None:
        super().__init__()
        self.cluster, self.kind, self.cli = cluster, kind, Cli(cluster)
        self.client = self.enter_context(cluster.client())
        self.script: dict[str, list[Any]] = {}
        self.calls, self.times, self.messages = "", [], []
        if kind == "web":
            self.url = self._serve(cluster.enable_callbacks())

    def call(self, message: Message) -> Any:
        name = message.participant.upper() if message.decision else message.participant
        self.times.append(time.monotonic())
        self.messages.append(message)
        self.calls += name
        action = (self.script.get(name) or [None]).pop(0)
        if isinstance(action, Exception):
            raise action
        return action

    def _serve(self, secret: bytes) -> str:
        call = self.call

        class Participant(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                try:
                    status, result = 200, call(receive(self.headers, body, secret))
                except StepRefused as refusal:
                    status, result = 409, refusal.result
                except OSError:
                    status, result = 503, None
                self.send_response_only(status)
                self.end_headers()
                self.wfile.write(json.dumps(result).encode())

        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Participant))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}/"

    def begin(self, steps: Any = "ab", meta: Any = None, **options: Any) -> TrackedTransaction:
        """Begin the run `KEY`. Two workers continue one of Python steps."""
        if self.kind == "web":
            return self.client.saga(dict.fromkeys(steps, self.url), meta=meta, key=KEY, **options)
        saga = Saga("order", settle=0, **options)
        for name in steps:
            saga.step(self.call, name=name).undo(self.call)
        run = saga.run(self.client, meta, key="42", wait=0)
        for _ in range(2):
            client = self.cluster.client()
            thread = threading.Thread(target=saga.work, args=(client,), daemon=True)
            thread.start()
            self.callback(thread.join, WAIT_TIMEOUT)
            self.callback(client.close)
        return run

    def finish(self, **arguments: Any) -> TrackedTransaction:
        run = self.begin(**arguments)
        assert run.wait(WAIT_TIMEOUT, until="finished")
        return run

    def await_failures(self, number: int) -> None:
        """Wait until `tx show` counts this many failures of a function."""
        line = f"failed tries {number}"
        wait_for(lambda: line in lines(self.cli.run("tx", "show", KEY)), line, interval=0.01)

    def get(self, path: str) -> str:
        with urlopen(f"http://{self.cluster.address}/{path}") as response:
            return response.read().decode()

    def gauge(self, name: str) -> float:
        return float(
            re.findall(rf"^raftcoord_{re.escape(name)} (.*)", self.get("metrics"), re.M)[0]
        )

    def problems(self) -> list[str]:
        return [one for one in json.loads(self.get("v1/cluster"))["problems"] if "failing" in one]


@pytest.fixture(params=["web", "python"])
def shop(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    monkeypatch.setattr(worker, "POLL", 0.01)
    monkeypatch.setattr(notes, "NOTE_DELAY", 0.01)
    with InspectedCluster() as cluster, Shop(cluster, request.param) as opened:
        yield opened


FAILING = {
    "step": ({"b": [OSError()] * 3}, "open", "abbbb"),
    "undo": ({"b": [StepRefused()], "A": [OSError()] * 3}, "undoing", "abBAAAA"),
}
each_function = pytest.mark.parametrize("function", FAILING)


def begin_failing(shop: Shop, function: str) -> TrackedTransaction:
    """Begin a run whose step or undo fails three times, each time with a backoff of an hour."""
    shop.script = {name: list(actions) for name, actions in FAILING[function][0].items()}
    run = shop.begin(retry_interval=HOUR, max_retry_interval=HOUR, timeout=HOUR)
    shop.await_failures(1)
    return run


# Options.


def test_meta_results_and_a_refusal_reach_the_later_functions(shop: Shop) -> None:
    shop.script = {"a": [{"price": 7}], "b": [StepRefused("no")]}
    run = shop.finish(steps="abc", meta={"part": "bolt"})
    assert (shop.calls, run.reason, run.refused_by) == ("abBA", "vote", "b")
    _, step, _, undo = shop.messages
    assert (step.meta, step.results, step.key) == ({"part": "bolt"}, {"a": {"price": 7}}, KEY)
    assert (step.ask, step.cluster, step.uid) == ("in_order", "test", undo.uid)
    assert (undo.vote, undo.reason, undo.results["b"]) == ("commit", "vote", "no")


def test_retry_interval_doubles_up_to_its_maximum(shop: Shop) -> None:
    shop.script = {"a": [OSError()] * 3}
    shop.finish(steps="a", retry_interval=0.1, max_retry_interval=0.2)
    first, second, third, fourth = shop.times
    assert second - first >= 0.075
    assert min(third - second, fourth - third) >= 0.15


def test_vote_attempts_abort_a_step_but_no_undo(shop: Shop) -> None:
    shop.script = {"b": [OSError()] * 9, "A": [OSError()] * 3}
    run = shop.finish(vote_attempts=2, retry_interval=0.01)
    assert (shop.calls, run.reason) == ("abbBAAAA", "attempts")


def test_timeout_aborts_during_a_backoff(shop: Shop) -> None:
    run = begin_failing(shop, "step")
    shop.cluster.advance(HOUR)
    assert run.wait(WAIT_TIMEOUT, until="finished") == "abort"
    assert (shop.calls, run.reason) == ("abBA", "timeout")


@pytest.mark.parametrize(("undo", "calls"), [("overtake", "abBAB"), ("in_order", "abBBA")])
def test_undo_decides_whether_a_failing_undo_is_overtaken(
    shop: Shop, undo: str, calls: str
) -> None:
    shop.script = {"b": [StepRefused()], "B": [OSError()]}
    run = shop.begin(undo=undo, retry_interval=HOUR)
    shop.await_failures(1)
    wait_for(lambda: shop.calls == calls[: calls.rindex("B")], "the undos before the retry")
    run.retry()
    assert run.wait(WAIT_TIMEOUT, until="finished") == "abort"
    assert shop.calls == calls


def test_key_prevents_a_second_run_only_for_the_retention(shop: Shop) -> None:
    first = shop.finish(retention=2 * HOUR)
    shop.cluster.advance(2 * HOUR - 1)
    assert (shop.finish().id, shop.calls) == (first.id, "ab")
    with pytest.raises(TransactionExists):
        shop.begin(meta={"other": "data"})
    shop.cluster.advance(1)
    assert (shop.finish().id, shop.calls) == (first.id + 1, "abab")


# Limits.


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("steps", list(map(str, range(65)))),
        ("meta", {"text": "x" * (64 << 10)}),
        ("timeout", 31 * 24 * HOUR),
        ("retention", 31 * 24 * HOUR),
        ("retry_interval", 0.001),
        ("max_retry_interval", 25 * HOUR),
        ("vote_attempts", 0),
        ("undo", "never"),
    ],
)
def test_value_beyond_a_limit_is_rejected(shop: Shop, field: str, value: Any) -> None:
    with pytest.raises(Malformed) as raised:
        shop.begin(**{field: value})
    assert raised.value.fields["field"] == field.replace("steps", "participants")
    assert shop.calls == ""


def test_results_beyond_their_limits_are_dropped(shop: Shop) -> None:
    shop.script = {name: ["x" * 16_000] for name in "bcdef"} | {"a": ["x" * (16 << 10)]}
    run = shop.finish(steps="abcdefg")
    assert (run.decision, list(run.results)) == ("commit", [*"bcde"])
    assert run.dropped_results == shop.messages[-1].dropped_results == ["a", "f"]


# Metrics and health.


@each_function
def test_three_failures_are_a_problem_until_the_function_succeeds(
    shop: Shop, function: str
) -> None:
    run, state = begin_failing(shop, function), FAILING[function][1]
    assert shop.gauge(f'transactions{{state="{state}"}}') == 1
    for failures in (1, 2, 3):
        shop.await_failures(failures)
        assert shop.gauge("callbacks_failing") == 1
        assert shop.gauge("transactions_failing") == len(shop.problems()) == (failures == 3)
        run.retry()
    assert run.wait(WAIT_TIMEOUT, until="finished")
    assert (shop.gauge("callbacks_failing"), shop.gauge("transactions_failing")) == (0, 0)
    assert (shop.problems(), shop.calls) == ([], FAILING[function][2])


# Commands.


@each_function
def test_ls_and_show_give_the_tries_and_the_next_attempt(shop: Shop, function: str) -> None:
    run, (_, state, calls) = begin_failing(shop, function), FAILING[function]
    (row,) = lines(shop.cli.run("tx", "ls", "--state", state))[1:]
    duration, error = r"(\d\dm\d+s|1h0m)", "(OSError|the response status was 503)"
    start = f"1 {KEY} {state} {calls[-1].lower()}"
    assert re.fullmatch(rf"{start} 0s \S+ 1 {duration} {error} failing", row)
    shown = "\n".join(lines(shop.cli.run("tx", "show", KEY)))
    assert re.search(f"failed tries 1\nlast error {error}\nnext try {duration}\nattempt ", shown)
    run.wait(0)
    assert run.attempts[calls[-1].lower()][-1]["failed"]


@each_function
@pytest.mark.parametrize("words", [f"retry {KEY}", "retry --all", "resolve 1 retry"])
def test_retry_skips_the_backoff(shop: Shop, function: str, words: str) -> None:
    begin_failing(shop, function)
    shop.cli.run("tx", *words.split())
    shop.await_failures(2)


def test_retry_selects_by_its_filters(shop: Shop) -> None:
    begin_failing(shop, "step")
    for words in ("--participant a", "--state undoing", "--prefix x", "--url https://"):
        assert shop.cli.json("tx", "retry", *words.split()) == {"retried": 0}
    failures = count(2)
    for words in ("--participant b", "--state open --prefix steps/"):
        assert shop.cli.json("tx", "retry", *words.split()) == {"retried": 1}
        shop.await_failures(next(failures))


def test_rollback_undoes_during_a_backoff(shop: Shop) -> None:
    run = begin_failing(shop, "step")
    shop.cli.run("tx", "rollback", KEY)
    assert run.wait(WAIT_TIMEOUT, until="finished") == "abort"
    assert (shop.calls, run.reason, shop.gauge("callbacks_failing")) == ("abBA", "rollback", 0)


def test_forget_gives_up_on_an_undo(shop: Shop) -> None:
    begin_failing(shop, "undo")
    shop.cli.run("tx", "forget", KEY, "--yes")
    assert shop.gauge("callbacks_failing") == 0
    assert "has no request" in shop.cli.run("tx", "retry", KEY, code=1)
