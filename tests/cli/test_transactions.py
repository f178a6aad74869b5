"""`raftcoord tx` with sagas that need an operator."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from unittest.mock import Mock

import click
import pytest
from click.testing import CliRunner, _NamedTextIOWrapper

from raftcoord.cli import main
from raftcoord.cli.shared import common
from raftcoord.client import Client, Saga
from raftcoord.commands import (
    AcquireLock,
    AttemptReport,
    BeginTransaction,
    CallbackNote,
    NoteCallbacks,
    ReportFailure,
)
from raftcoord.machine.transactions import listing
from raftcoord.testing.server import InMemoryServer
from tests.cli.helpers import Cli, lines
from tests.client.harness import InspectedCluster
from tests.server.operations.stuck_sagas import (
    DAY,
    ERROR,
    LOST,
    OPEN,
    UNDOING,
    apply,
    begin_working_saga,
    stuck_sagas,
)


@pytest.fixture(autouse=True)
def clock() -> Iterator[None]:
    """Let commands see 14:05:30.9 on 24 November, eight hours east of UTC."""
    now = datetime(2026, 11, 24, 6, 5, 30, 900_000, UTC)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(common, "datetime", Mock(now=lambda zone: now))
        patch.setenv("TZ", "CST-8")
        time.tzset()
        yield
    time.tzset()


@pytest.fixture
def cli() -> Iterator[Cli]:
    with InspectedCluster() as here:
        here.do(stuck_sagas)
        yield Cli(here)


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let commands see a terminal of 80 columns."""
    monkeypatch.setattr(_NamedTextIOWrapper, "isatty", lambda self: True)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("TERM", "dumb")


def test_ls_shows_the_failing_step(cli: Cli) -> None:
    _, opened, undoing = lines(cli.run("tx", "ls"))
    end = f"2d0h <=11-22T14:05 580 4m50s {ERROR} failing"
    assert opened == f"{OPEN} order/open open payment {end}"
    assert undoing == f"{UNDOING} order/undo undoing payment +1 {end}"
    assert lines(cli.run("tx", "ls", "order/o"))[1:] == [opened]
    assert lines(cli.run("tx", "ls", "--state", "undoing"))[1:] == [undoing]
    assert lines(cli.run("tx", "ls", "--state", "lost"))[1:] == [
        "1 order/lost lost payment 2d0h <=11-22T14:05"
    ]


def test_ls_finds_an_undone_saga_by_its_outcome(cli: Cli) -> None:
    begin = BeginTransaction(("a",), DAY, key="refused", ask="in_order")
    cli.here.do(lambda server: apply(server, begin))
    with Client(cli.here.address) as client:
        vote = {"participant": "a", "vote": "abort"}
        client._core.request("POST", f"/v1/transactions/{UNDOING + 1}/votes", vote)
        client._core.request("POST", f"/v1/transactions/{UNDOING + 1}/acks", {"participant": "a"})
    found = [(one["key"], one["state"]) for one in cli.json("tx", "ls", "--outcome", "abort")]
    assert found == [("order/undo", "aborted"), ("refused", "finished")]
    assert cli.json("tx", "ls", "--outcome", "commit") == []
    assert cli.json("tx", "ls", "--outcome", "abort", "--state", "lost") == []
    assert "--outcome abort" in cli.run("tx", "ls", "--state", "aborted")
    assert len(cli.json("tx", "ls", "--state", "aborted")) == 1


def test_show_gives_the_latest_local_time_of_an_age(cli: Cli) -> None:
    began = "began 2026-11-22T14:05:30+08:00 or earlier: the age omits outages"
    assert began in lines(cli.run("tx", "show", "order/open"))
    cli.here.do(lambda server: apply(server, AcquireLock("a", "w", ttl=60_000)))
    assert "<=14:05:30" in cli.run("lock", "get", "a")


@pytest.mark.usefixtures("terminal")
def test_ls_fits_80_columns_without_splitting_ids_or_errors(cli: Cli) -> None:
    output = cli.run("tx", "ls")
    assert max(map(len, output.splitlines())) <= 80
    assert all(text in output for text in (str(OPEN), "order/open", ERROR))


def test_show_finds_a_saga_by_id_or_key(cli: Cli) -> None:
    shown = lines(cli.run("tx", "show", "order/open"))
    assert {"failed tries 580", f"last error {ERROR}", "time left 7d0h"} <= {*shown}
    assert [line for line in shown if line.startswith("next")] == ["next try 4m50s"]
    for number, key in ((OPEN, "order/open"), (LOST, "order/lost")):
        output = cli.run("tx", "show", key)
        assert output == cli.run("tx", "show", str(number))
        assert {"step payment", 'result {"bin": "<b>7"}', 'meta {"part": "bolt"}'} <= {
            *lines(output)
        }
    assert "stock: commit vote, abort not acknowledged" in cli.run("tx", "show", "order/undo")
    assert "restored from" in cli.run("tx", "show", str(LOST + 1), code=1)
    for words in ([""], ["order"], [str(OPEN), "--by-key"]):
        assert "no transaction has the key" in cli.run("tx", "rollback", *words, code=1)


def test_attempts_are_shown_with_and_without_a_url(cli: Cli) -> None:
    shown = lines(cli.run("tx", "show", "order/undo"))
    assert "attempt <=14:04:00, 1m30s ago: undo failed with 503: <b>closed" in shown
    begin = BeginTransaction(("charge",), DAY, key="steps/1", ask="in_order")
    failure = ReportFailure(UNDOING + 1, "charge", AttemptReport(text="OSError: \x1b[2J"))
    cli.here.do(lambda server: [apply(server, command) for command in (begin, failure)])
    assert r"ago: vote failed: OSError: \x1b[2J" in cli.run("tx", "show", "steps/1")
    assert r"OSError: \x1b[2J" in cli.run("tx", "ls", "steps/")


def test_a_step_that_is_still_working_is_neither_done_nor_retried(cli: Cli) -> None:
    cli.here.do(begin_working_saga)
    assert "ago: vote in progress with 202" in cli.run("tx", "show", "order/working")
    assert cli.json("tx", "retry", "--prefix", "order/working") == {"retried": 0}


def test_forget_warns_of_pending_aborts_of_an_old_transaction() -> None:
    begin = BeginTransaction(("a",), DAY, key="old", callbacks={"a": "https://a.example/"})
    with InspectedCluster() as here:
        here.do(lambda server: apply(server, begin))
        cli = Cli(here)
        cli.run("tx", "rollback", "old")
        assert cli.json("tx", "show", "old")["state"] == "aborted"
        assert "not be sent again" in " ".join(cli.run("tx", "forget", "old", code=64).split())


@pytest.mark.parametrize(
    ("words", "retried"),
    [
        ("--all", [OPEN, UNDOING]),
        ("--prefix order/u", [UNDOING]),
        ("--state open --participant payment", [OPEN]),
        ("--url https://payment.", [OPEN, UNDOING]),
        ("--url https://mail.", []),
        ("--participant mail", []),
    ],
)
def test_retry_selects_failing_transactions_on_all_pages(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, words: str, retried: list[int]
) -> None:
    monkeypatch.setattr(listing, "MAX_SCANNED", 1)
    assert f"Retried {len(retried)} transaction" in cli.run("tx", "retry", *words.split())
    callbacks = {
        one["id"]: one["participants"]["payment"]["callback"] for one in cli.json("tx", "ls")
    }
    assert [number for number, one in callbacks.items() if one["next_in"] == 0] == retried


def test_retry_reaches_more_transactions_than_one_page_and_batch(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fill(server: InMemoryServer) -> None:
        for number in range(UNDOING + 1, UNDOING + 101):
            urls = {"a": "https://a.example/"}
            apply(server, BeginTransaction(("a",), DAY, callbacks=urls, ask="in_order"))
            apply(server, NoteCallbacks((CallbackNote(number, "a", 9, DAY, ERROR, True),)))

    cli.here.do(fill)
    monkeypatch.setattr(listing, "MAX_SCANNED", 70)
    assert cli.json("tx", "retry", "--participant", "a") == {"retried": 100}
    assert cli.run("tx", "ls").count(" now ") == 100
    for words in ([], ["order/open", "--all"], ["--prefix", ""]):
        assert "either ID_OR_KEY" in cli.run("tx", "retry", *words, code=64)


def test_keys_and_errors_stay_text(cli: Cli) -> None:
    note = CallbackNote(UNDOING, "payment", 1, 0, "\x1b[2J")
    cli.here.do(lambda server: apply(server, NoteCallbacks((note,))))
    cli.here.do(lambda server: apply(server, BeginTransaction(("a",), 9_000, key="[/b]:ship:")))
    assert "[/b]:ship:" in cli.run("tx", "ls")
    assert r"\x1b[2J" in cli.run("tx", "ls")
    assert r"\x1b[2J" in cli.run("tx", "show", "order/undo")


def test_a_saga_is_retried_rolled_back_and_forgotten(cli: Cli) -> None:
    key = "order/open"
    assert "calls payment now" in cli.run("tx", "retry", key)
    assert "next try now" in lines(cli.run("tx", "show", key))
    assert "rollback` first" in cli.run("tx", "forget", key, "--yes", code=1)
    assert "must undo" in cli.run("tx", "rollback", key)
    assert "not acknowledged by stock, payment." in cli.run("tx", "forget", key, code=64)
    assert cli.json("tx", "show", key)["undoing"]
    cli.run("tx", "forget", key, "--yes")
    assert "is aborted and has no request" in cli.run("tx", "retry", key, code=1)
    assert "cannot run twice" in " ".join(cli.run("tx", "forget", key, code=64).split())
    assert f"Shrank transaction {OPEN}" in cli.run("tx", "forget", key, "--yes")
    shown = lines(cli.run("tx", "show", key))
    assert shown[-2] == "outcome abort (rollback)"
    assert shown[-1].startswith("details deleted")
    assert "has no details left" in cli.run("tx", "forget", key, code=1)


@pytest.mark.usefixtures("terminal")
def test_a_lost_saga_is_forgotten_only_after_confirmation(cli: Cli) -> None:
    words = ["tx", "forget", "order/lost", "--nodes", cli.here.address]
    for answer, left in (("\n", 1), ("y\n", 0)):
        assert "assume an abort" in CliRunner().invoke(main, words, input=answer).output
        assert len(cli.json("tx", "ls", "--state", "lost")) == left


def test_show_does_not_call_a_result_too_large_that_was_not_json(cli: Cli) -> None:
    order = Saga("order")
    order.step(lambda message: object(), name="stock")
    with cli.here.client() as client:
        run = order.run(client)
    assert "result could not be stored" in lines(cli.run("tx", "show", str(run.id)))


def test_the_list_is_written_at_once(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(click, "echo", echo := Mock())
    cli.run("tx", "ls")
    (table,) = [call.args[0] for call in echo.call_args_list if not call.kwargs.get("err")]
    assert len(table.splitlines()) > 2
