"""Quick check for performance regressions in CI: `python3 -m bench --smoke`.

Costs are processor time, divided by the time of a unit of plain Python work measured directly
before and after. A slow or busy machine therefore passes. The cheapest of several rounds counts,
because other load can only add to a cost.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path
from time import monotonic, process_time

from bench.errors import BenchError
from bench.folders import data_folder
from bench.load.jobs import EMPTY_WINDOW, Job
from bench.load.process import generate
from bench.scenarios.stalls.measure import stalls
from bench.systems.nodes import HOST, System, running
from bench.systems.raftcoord import Raftcoord
from raftcoord.commands import AcquireLock, Envelope, Granted, ReleaseLock, encode
from raftcoord.hashring import HashRing, Table
from raftcoord.machine import Machine

ROUNDS = 6
TIMEOUT = 7.0
"""Seconds after which no further round of a check is begun."""
UNITS = 20_000
OPERATIONS = 4_000
CALLERS = 64
SECONDS = 1.0
_JOBS = count()


def unit(number: int, table: dict[str, tuple[int, bytes]]) -> None:
    """Do a few microseconds of plain Python work, similar to a node's."""
    name = f"lock-{number & 255}"
    table[name] = (number, json.dumps({"name": name, "token": number}).encode())
    if table[name][0] != json.loads(table[name][1])["token"]:
        raise AssertionError("this Python does not compute")


def calibrate(units: int = UNITS) -> float:
    """Return the current processor seconds of one unit."""
    table: dict[str, tuple[int, bytes]] = {}
    begun = process_time()
    for number in range(units):
        unit(number, table)
    return (process_time() - begun) / units


@dataclass(frozen=True)
class Check:
    """A limit on the cost of one operation.

    Attributes:
        limit: in units of `calibrate`, well above the usual cost.
        cost: measures the operation once, in processor seconds.
    """

    what: str
    limit: float
    cost: Callable[[], float]

    def units(self) -> float:
        """Return the lowest cost of several rounds."""
        found: list[float] = []
        begun = monotonic()
        while not found or (len(found) < ROUNDS and monotonic() < begun + TIMEOUT):
            before = calibrate()
            cost = self.cost()
            found.append(2 * cost / (before + calibrate()))
        return min(found)


def applied(machine: type[Machine] = Machine) -> float:
    """Return the processor seconds of a lock+unlock in the state machine alone."""
    mine = machine()
    payloads = 0

    def do(command: AcquireLock | ReleaseLock) -> object:
        nonlocal payloads
        payloads += 1
        envelope = Envelope("n1", 1, payloads, max(1, payloads - 50), "", command)
        return mine.apply(payloads, 1, 0, encode(envelope)).reply

    begun = process_time()
    for number in range(OPERATIONS):
        granted = do(AcquireLock(f"lock-{number & 63}", "w", ttl=60_000))
        assert isinstance(granted, Granted)
        do(ReleaseLock(granted.name, "w", granted.token))
    return (process_time() - begun) / OPERATIONS


def looked_up() -> float:
    """Return the processor seconds of a lookup in a client's ring table."""
    table = Table(HashRing({f"cache-{number}": 1.0 for number in range(100)}, algorithm="md5"))
    keys = [f"user:{number}" for number in range(10 * OPERATIONS)]
    begun = process_time()
    for key in keys:
        table.owner(key)
    return (process_time() - begun) / len(keys)


def served(system: System, operation: str, production: bool = False) -> float:
    """Return the processor seconds of all nodes for an operation over HTTP.

    Args:
        production: send production requests. Each call uses a new identity, so that even a fast
            machine does not reach an identity's limit on idempotency keys.
    """
    leader, _ = system.roles()
    name = f"smoke-{next(_JOBS)}"
    job = Job(system.name, operation, HOST, leader.port, CALLERS, SECONDS, 0.1, name)
    if production:
        job = replace(job, authorization=system.add_identity(name))
    before = system.cpu_seconds()
    outcome = generate(job)
    # On a busy machine, the first operations may complete after the window. They count here too.
    if outcome.errors.keys() - {EMPTY_WINDOW}:
        raise BenchError(f"requests failed: {outcome.errors}")
    return (system.cpu_seconds() - before) / outcome.total


# 12 units on Python 3.11; other versions take up to a third more.
MACHINE = Check("a lock+unlock in the state machine", 20, applied)
LOOKUP = Check("a lookup in a client's ring", 0.25, looked_up)
STALL_LIMIT = 25_000.0  # 0.1 s on a machine on which a unit takes 4 µs


def http_checks(nodes: System) -> list[Check]:
    """Return the checks of three nodes, in the order in which they must run."""
    # Measured on a busy machine with Python 3.11: 42, 7.6, 96 and 72 units.
    return [
        Check("a lock+unlock over HTTP, three nodes", 80, partial(served, nodes, "lock")),
        Check("a linearizable read over HTTP", 15, partial(served, nodes, "read")),
        Check(
            "a transaction of four requests over HTTP", 190, partial(served, nodes, "transaction")
        ),
        # Last, because it enables access control.
        Check(
            "a lock+unlock with a credential, idempotency keys and proxy headers",
            145,
            partial(served, nodes, "lock", production=True),
        ),
    ]


def smoke(data: Path, say: Callable[[str], None], system: type[Raftcoord] = Raftcoord) -> int:
    """Run all checks. Return 1 if a limit is exceeded."""
    with data_folder(data, anywhere=True) as folder:
        nodes = system(folder / system.name)
        with running([nodes]):
            served(nodes, "lock")  # warm-up
            exceeded = [judge(check, say) for check in (MACHINE, LOOKUP, *http_checks(nodes))]
    return int(any(exceeded))


def smoke_stalls(data: Path, say: Callable[[str], None]) -> int:
    """Run the short stall scenario. Return 1 if a turn of a node's event loop is too long."""
    before = calibrate()
    found = stalls(data, lambda _: None, is_short=True)
    case = max(found, key=found.__getitem__)
    units = 2 * found[case] / (before + calibrate())
    return int(_verdict(f"the longest stall ({case})", units, STALL_LIMIT, say))


def judge(check: Check, say: Callable[[str], None]) -> bool:
    """Report a check's cost, and return whether it exceeds the limit."""
    return _verdict(check.what, check.units(), check.limit, say)


def _verdict(what: str, units: float, limit: float, say: Callable[[str], None]) -> bool:
    exceeded = units > limit
    verdict = "TOO MUCH" if exceeded else "fine"
    say(f"{what}: {units:.3g} units of plain Python, at most {limit:g}: {verdict}")
    return exceeded
