"""Sample sagas, and a machine without checks that commits many of them quickly."""

from typing import Any

from msgspec.structs import replace

from raftcoord import commands as c
from raftcoord.commands.cluster import RaiseLevel
from raftcoord.machine import Applied
from tests.machine.helpers import Driver
from tests.machine.resources.helpers import URL

OK = c.AttemptReport(200)
ORDER = c.BeginTransaction(
    ("stock", "payment", "shipping"),
    60_000,
    "auto",
    meta={"order": 123_456, "customer": "c-98765"},
    callbacks=dict.fromkeys(("stock", "payment", "shipping"), URL),
    key="order/1",
    ask="in_order",
    nonce=1 << 55,
)
DTM = c.BeginDtm("g", "saga", True, (c.DtmBranch("01", URL, URL, b"{}"),))


class Fast(Driver):
    """Machine at the newest feature level, without checks."""

    def __init__(self) -> None:
        super().__init__()
        self.identity = ""
        self.send(RaiseLevel(c.LEVELS.highest))

    def send(self, command: c.AnyCommand) -> Applied:
        version = c.LEVELS.version(command, self.machine.level)
        return self.apply(c.encode(c.Envelope("n1", 1, 0, 0, self.identity, command, version)))


def run(driver: Driver, begin: c.BeginTransaction = ORDER, **fields: Any) -> int:
    """Run a saga to its commit, and return its id."""
    number: int = driver.do(replace(begin, **fields)).id
    report = OK if driver.machine.level >= c.STEP_DETAILS else None
    for name in begin.participants:
        driver.do(c.VoteTransaction(number, {name: "commit"}, report=report))
    return number
