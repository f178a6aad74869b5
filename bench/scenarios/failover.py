"""Time without writes after the leader is killed or stops responding.

SIGKILL closes the leader's connections, which the followers notice. SIGSTOP leaves them open, like
a pulled cable. From then on, each surviving node gets a new acquire every STEP seconds, so that one
request hanging through the election does not determine the result. The measurement ends with the
first accepted write. The node is then restored, and the cluster settles before the next failure.
"""

from __future__ import annotations

import asyncio
import signal
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from time import perf_counter

from bench.load.dialects import DIALECTS, Dialect, Response, UnexpectedResponse
from bench.load.sequential import SequentialClient
from bench.load.wire import Connection
from bench.report.results import Sample
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.systems.nodes import HOST, Node, System

STEP = 0.01
LIMIT = 20.0
"""Seconds after which the failover counts as failed."""
_TTL = 60


def replay_setup(dialect: Dialect, response: Response | None) -> None:
    """Complete the dialect's setup with the response that another connection received."""
    conversation = dialect.setup()
    if next(conversation, None) is not None and response is not None:
        with suppress(StopIteration):
            conversation.send(response)


class _Probe:
    """One connection to a survivor that carries one write at a time."""

    def __init__(self, writes: _Writes, port: int) -> None:
        self._writes = writes
        self._port = port
        self._dialect = DIALECTS[writes.system](f"{HOST}:{port}", "probe", _TTL)
        replay_setup(self._dialect, writes.setup)
        self._connection: Connection | None = None
        self.idle = True

    async def write(self, name: str) -> None:
        """Send one write. Raises OSError if it cannot connect."""
        self.idle = False
        if self._connection is None:
            loop = asyncio.get_running_loop()
            _, self._connection = await loop.create_connection(
                lambda: Connection(self._on_response, self._on_lost), HOST, self._port
            )
        self._dialect.rename(name)
        self._conversation = self._dialect.operations["lock"]()
        self._connection.send(next(self._conversation))

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()

    def _on_response(self, status: int, body: bytes) -> None:
        self.idle = True
        try:
            self._conversation.send((status, body))
        except UnexpectedResponse:
            self._writes.refused[f"status {status}"] += 1
        else:  # the conversation continues with the release, so the lock was granted
            self._writes.accept()

    def _on_lost(self, reason: str) -> None:
        self._connection = None
        self.idle = True
        self._writes.refused[reason] += 1


class _Writes:
    """The writes after one failure. `refused` counts the failed ones by reason."""

    def __init__(self, system: str, name: str, setup: Response | None, step: float) -> None:
        self._step = step
        self.system = system
        self.setup = setup
        self.refused: Counter[str] = Counter()
        self._accepted: asyncio.Future[float] = asyncio.get_running_loop().create_future()
        self._name = name
        self._probes: dict[int, list[_Probe]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def accept(self) -> None:
        if not self._accepted.done():
            self._accepted.set_result(perf_counter())

    async def until_accepted(self, ports: Sequence[int]) -> float:
        """Send writes until one is accepted, and return that time. Raises TimeoutError."""
        writer = asyncio.create_task(self._write(ports))
        try:
            return await asyncio.wait_for(asyncio.shield(self._accepted), LIMIT)
        finally:
            writer.cancel()
            await asyncio.gather(writer, *self._tasks, return_exceptions=True)
            for probes in self._probes.values():
                for probe in probes:
                    probe.close()

    async def _write(self, ports: Sequence[int]) -> None:
        number = 0
        while True:
            for port in ports:
                number += 1
                task = asyncio.create_task(self._one(port, f"{self._name}-{number}"))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
            await asyncio.sleep(self._step)

    async def _one(self, port: int, name: str) -> None:
        probes = self._probes.setdefault(port, [])
        probe = next((probe for probe in probes if probe.idle), None)
        if probe is None:
            probe = _Probe(self, port)
            probes.append(probe)
        try:
            await probe.write(name)
        except OSError as error:
            probe.idle = True
            self.refused[f"cannot connect: {error}"] += 1


async def _fail_once(
    system: str, leader: Node, others: Sequence[Node], silent: bool, step: float
) -> Sample:
    port = others[0].port
    request = next(DIALECTS[system](f"{HOST}:{port}", "probe", _TTL).setup(), None)
    try:
        setup = None
        if request is not None:
            async with SequentialClient(HOST, port) as client:
                setup = await client.ask(request)
    except (OSError, TimeoutError) as error:
        return Sample(LIMIT, errors={f"no write was possible before the failure: {error}": 1})
    writes = _Writes(system, f"failover-{leader.port}-{perf_counter() * 1000:.0f}", setup, step)
    failed = perf_counter()
    if silent:
        leader.child.signal(signal.SIGSTOP)
    else:
        leader.child.kill()
    try:
        return Sample(await writes.until_accepted([node.port for node in others]) - failed)
    except TimeoutError:
        return Sample(LIMIT, errors={f"no write accepted; refused: {dict(writes.refused)}": 1})


def fail_leader(
    silent: bool,
    system: System,
    number: int,
    meanwhile: Callable[[Sequence[Node]], AbstractContextManager[object]] = nullcontext,
    step: float = STEP,
) -> Sample:
    """Fail the leader, return the seconds to the next accepted write, and restore the node.

    Args:
        meanwhile: returns a context that affects the followers during the measurement.
        step: seconds between two writes to a follower.

    Raises:
        BenchError: the cluster does not settle afterwards.
    """
    leader, others = system.roles()
    try:
        with meanwhile(others):
            return asyncio.run(_fail_once(system.name, leader, others, silent, step))
    finally:
        if silent:
            leader.child.signal(signal.SIGCONT)
        else:
            leader.child.kill()
            leader.child.wait()
            leader.child.start()
        system.settle()


class Failover(Scenario):
    name = "failover"
    title = "loss of the leader to the next accepted write"
    unit = "s"
    more_is_better = False
    repeats = False

    def cases(self, plan: Plan) -> Iterator[Case]:
        for label, silent in (("killed (SIGKILL)", False), ("silent (SIGSTOP)", True)):
            fail = partial(fail_leader, silent)
            yield Case(label, dict.fromkeys(DIALECTS, fail), times=plan.kills)
