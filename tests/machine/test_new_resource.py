"""A resource that is declared only here gets all that the state machine offers."""

from collections.abc import Iterable, Iterator
from typing import Any
from unittest.mock import patch

import pytest
from msgspec import msgpack

from raftcoord.commands import (
    LEVELS,
    AnyCommand,
    CloseSession,
    Command,
    Envelope,
    Levels,
    Need,
    OpenSession,
    Reply,
    encode,
    envelope,
)
from raftcoord.commands.access import OPERATOR, BeginAccess, PutIdentity, PutRole, Rule
from raftcoord.errors import Forbidden
from raftcoord.machine import COLLECTIONS, Machine, shown
from raftcoord.machine.events import SHOWN, Collection
from raftcoord.machine.resource import Gauge, Resource, handles
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Record, Store, Table
from raftcoord.machine.successor import LEAP, Successor
from tests.machine.helpers import packed, tables_of

TTL = 5_000


class PutToy(Command, frozen=True, tag="toy.put"):
    name: str
    session: int | None = None

    def needs(self) -> Iterable[Need]:
        return (Need("write", "toys", self.name),)


class ToyPut(Reply, frozen=True, tag="toy.stored"):
    version: int


class ToyEnvelope(Envelope, frozen=True):
    """Envelope that can hold `PutToy`, as it would if that were in `raftcoord.commands`."""

    command: AnyCommand | PutToy


class Toy(Record, frozen=True):
    version: int


class Toys(Resource):
    """Toys that last for `TTL`. A session can borrow one, and returns it when it ends."""

    public_counters = ("toy",)

    def __init__(self, store: Store, deadlines: Deadlines, sessions: Sessions) -> None:
        self._store, self._deadlines, self._sessions = store, deadlines, sessions
        self.table = Table(store, "toys", str, Toy, survives_restore=True, cost=Cost("toys", 150))
        self.loans = Table(store, "loans", str, int, survives_restore=False, cost=Cost("toys", 100))
        deadlines.on("toy", self.expire, survives_restore=True)
        sessions.on_end("loan", self.session_ended)

    @handles(PutToy)
    def put(self, command: PutToy, envelope: Envelope) -> ToyPut:
        store, name = self._store, command.name
        toy = Toy(store.next("toy"))
        store.put(self.table, name, toy)
        self._deadlines.arm(("toy", name), store.time + TTL)
        if command.session is not None:
            store.put(self.loans, name, command.session)
            self._sessions.add_holding(command.session, ("loan", name))
        store.emit("toy.put", name, toy)
        return ToyPut(toy.version)

    def expire(self, name: str) -> None:
        self._store.delete(self.table, name)
        self._deadlines.disarm(("toy", name))

    def session_ended(self, name: str) -> None:
        self._store.delete(self.loans, name)

    def gauges(self) -> Iterator[Gauge]:
        yield Gauge("toys", "Toys", len(self.table))

    def rebuild(self) -> None:
        for name, session in self.loans.items():
            self._sessions.holdings[session]["loan", name] = True


class ToyMachine(Successor):
    def __init__(self, levels: Levels = LEVELS) -> None:
        super().__init__(levels)
        self.toys = self.add(Toys(self._store, self._deadlines, self.sessions))

    def do(self, command: Any, identity: str = "", time: int = 0) -> Any:
        payload = encode(Envelope("", 0, 0, 0, identity, command))
        return self.apply(self.applied + 1, 1, time, payload).reply


def loaded(chunks: Iterable[bytes]) -> ToyMachine:
    machine = ToyMachine()
    machine.restore(chunks)
    return machine


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Iterator[ToyMachine]:
    """A machine with the toy "ball", which session 1 has borrowed."""
    monkeypatch.setattr(envelope, "_decoder", msgpack.Decoder(ToyEnvelope))
    with patch.dict(SHOWN), patch.dict(COLLECTIONS):

        @Collection("toys", has_names=True).shows(Toy, "toy.put")
        def _shown(toy: Toy) -> dict[str, Any]:
            return {"version": toy.version}

        machine = ToyMachine()
        machine.do(OpenSession(60_000))
        assert machine.do(PutToy("ball", session=1)) == ToyPut(1)
        yield machine


def test_snapshot_has_the_tables_and_rebuilds_the_indexes(machine: ToyMachine) -> None:
    copy = loaded(machine.pack())
    assert packed(copy) == packed(machine)
    assert (copy.toys.table.rows, copy.toys.loans.rows) == ({"ball": Toy(1)}, {"ball": 1})
    copy.do(CloseSession(1))
    assert not copy.toys.loans.rows


def test_metrics_have_the_gauges(machine: ToyMachine) -> None:
    assert Gauge("toys", "Toys", 1) in machine.gauges()


def test_restore_keeps_the_tables_that_survive(machine: ToyMachine) -> None:
    restored = loaded(machine.found_cluster("old"))
    assert (restored.toys.table.rows, restored.toys.loans.rows) == ({"ball": Toy(1)}, {})
    assert restored.do(PutToy("kite")) == ToyPut(LEAP + 2)


@pytest.mark.parametrize("is_restored", [False, True])
def test_timer_expires(machine: ToyMachine, is_restored: bool) -> None:
    machine = loaded(machine.found_cluster("old") if is_restored else machine.pack())
    assert machine.next_deadline() == TTL
    machine.do(PutToy("kite"), time=TTL)
    assert list(machine.toys.table.rows) == ["kite"]


def test_watchers_see_the_events(machine: ToyMachine) -> None:
    found = [shown(event) for _, events in machine.feed.after(0, "toys/") for event in events]
    assert found == [{"kind": "toy.put", "path": "toys/ball", "data": {"version": 1}}]
    assert COLLECTIONS["toys"].has_names


def test_permissions_are_checked(machine: ToyMachine) -> None:
    machine.do(BeginAccess("root", "c", b"d"), OPERATOR)
    machine.do(PutRole("child", (Rule("write", "*", "small/"),)), "root")
    machine.do(PutIdentity("ann", ("child",)), "root")
    session = machine.do(OpenSession(60_000), "root").id
    assert machine.do(PutToy("small/car"), "ann") == ToyPut(2)
    errors = [machine.do(put, "ann") for put in (PutToy("car"), PutToy("small/car", session))]
    assert [type(error) for error in errors] == [Forbidden, Forbidden]
    assert [error.fields["reason"] for error in errors] == ["no-rule", "not-yours"]


def test_table_must_say_whether_it_survives_a_restore() -> None:
    with pytest.raises(TypeError, match="survives_restore"):
        Table(Store(), "toys", str, Toy)


def test_released_tables_keep_their_order_in_snapshots() -> None:
    released = [
        "alarms",
        "gateways",
        "answers",
        "keys",
        "sessions",
        "revoked",
        "locks",
        "grants",
        "waiters",
        "bundles",
        "elections",
        "vacancies",
        "slots",
        "rings",
        "members",
        "changes",
        "parts",
        "incarnations",
        "transactions",
        "lost",
        "callbacks",
        "progress",
        "dtm",
        "interrupted",
        "simple",
        "values",
        "roles",
        "identities",
        "credentials",
    ]
    assert [table.name for table in tables_of(Machine()) if table.name in released] == released
