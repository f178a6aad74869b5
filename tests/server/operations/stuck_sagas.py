"""Sagas in the states that need an operator, for the tests of the CLI, console and metrics."""

from raftcoord.commands import (
    LEVELS,
    AnyCommand,
    AttemptReport,
    BeginTransaction,
    CallbackNote,
    Envelope,
    NoteCallbacks,
    RollbackTransaction,
    VoteTransaction,
    encode,
)
from raftcoord.machine.successor import LEAP, Successor
from raftcoord.testing.server import InMemoryServer

LOST, OPEN, UNDOING = 1, LEAP + 2, LEAP + 3
ERROR = "the response status was 503"
DAY = 86_400_000


def apply(server: InMemoryServer, command: AnyCommand) -> None:
    version = LEVELS.version(command, server.machine.level)
    server.node.append(encode(Envelope("test", 1, 0, 0, "", command, version)))


def stuck_sagas(server: InMemoryServer) -> None:
    """Create the sagas order/lost, order/open and order/undo, at `payment` for two days."""

    def begin(number: int, key: str) -> None:
        urls = {name: f"https://{name}.example/" for name in ("stock", "payment", "mail")}
        saga = BeginTransaction(
            tuple(urls),
            9 * DAY,
            "auto",
            meta={"part": "bolt"},
            callbacks=urls,
            key=key,
            ask="in_order",
        )
        apply(server, saga)
        apply(server, VoteTransaction(number, {"stock": "commit"}, {"stock": b'{"bin":"<b>7"}'}))

    begin(LOST, "order/lost")
    successor = Successor()
    successor.restore(server.machine.pack())
    server.machine.restore(successor.found_cluster("old"))
    begin(OPEN, "order/open")
    begin(UNDOING, "order/undo")
    apply(server, RollbackTransaction(UNDOING))
    server.node.advance(2 * DAY)
    reports = (AttemptReport(503, "<b>closed", 90_000),)
    notes = [
        CallbackNote(one, "payment", 580, 290_000, ERROR, one == OPEN, reports)
        for one in (OPEN, UNDOING)
    ]
    apply(server, NoteCallbacks(tuple(notes)))


def begin_working_saga(server: InMemoryServer) -> None:
    """After `stuck_sagas`, begin a saga whose step has responded with 202."""
    urls, report = {"a": "https://a.example/"}, AttemptReport(202, ongoing=True)
    begin = BeginTransaction(("a",), DAY, callbacks=urls, key="order/working", ask="in_order")
    note = CallbackNote(UNDOING + 1, "a", 0, DAY, "the response status was 202", True, (report,))
    apply(server, begin)
    apply(server, NoteCallbacks((note,)))
