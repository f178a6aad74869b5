"""Timestamps and revisions that run backwards."""

from chaos.history import Result
from chaos.simulation.judges.safety.order import Order
from chaos.simulation.observer import AppliedEntry
from raftcoord.commands import AcquireLock
from raftcoord.machine.machine import Machine
from tests.chaos.judges.harness import Log, expect_violation


def stamped(member: str, index: int, term: int, stamp: int) -> AppliedEntry:
    machine = Machine()
    return AppliedEntry(0.0, member, index, term, stamp, b"", machine.apply(1, 1, 0, b""), machine)


def test_timestamp_of_a_later_entry_is_lower() -> None:
    order = Order()
    for member, index, stamp in (("n1", 1, 500), ("n1", 2, 0), ("n1", 3, 600), ("n2", 1, 500)):
        order.applied(stamped(member, index, 1, stamp))
    with expect_violation("leases", "1 ms before entry 3"):
        order.applied(stamped("n1", 4, 2, 599))


def test_response_is_older_than_its_grant() -> None:
    log, order = Log(), Order()
    log.models.readers.append(order.read)
    log.play(None, AcquireLock("lock", "owner", ttl=1_000))
    grant = {"holder": "owner", "token": 1}
    order.completed(0.0, Result(0, "c1", "ok", 200, revision=2, answer=grant))
    with expect_violation("answers", "granted at revision 2"):
        order.completed(0.0, Result(0, "c1", "ok", 200, revision=1, answer=grant))
