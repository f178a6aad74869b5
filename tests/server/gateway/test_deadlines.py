"""Commands without an outcome time out, driven by one shared timer."""

import asyncio
import gc
from typing import Any

import pytest

from raftcoord.commands import OpenSession
from raftcoord.errors import OutcomeUnknown
from raftcoord.machine.machine import Machine
from raftcoord.server.gateway.outcomes import CommandOutcome
from raftcoord.server.gateway.pending_commands import PendingCommands
from tests.server.controlled import ControlledNode
from tests.server.harness import in_loop, until
from tests.server.saga_callbacks.leader import in_skipped_time

COMMAND = OpenSession(2_000)


def silent() -> PendingCommands:
    """Return pending commands on a node that never reports an outcome."""
    node = ControlledNode(Machine())
    node.hold()
    return PendingCommands(node, "n1", 1, 10_000, Machine())


@in_skipped_time
async def test_commands_time_out_in_deadline_order() -> None:
    pending, loop = silent(), asyncio.get_running_loop()
    began, outcomes = loop.time(), []
    for timeout in (0.09, 0.03, 30.0, 0.06, 0.03, 0.001):

        def on_done(outcome: CommandOutcome, timeout: float = timeout) -> None:
            outcomes.append((timeout, loop.time() - began >= timeout - 0.002))

        pending.send(pending.prepare(COMMAND, on_done, timeout))
    await until(lambda: len(outcomes) == 5)
    assert outcomes == [(timeout, True) for timeout in (0.001, 0.03, 0.03, 0.06, 0.09)]
    assert loop.time() - began < 5
    assert len(pending) == 1
    pending.close(OutcomeUnknown("closed"))


@in_skipped_time
async def test_a_failing_callback_does_not_block_other_timeouts() -> None:
    pending, loop = silent(), asyncio.get_running_loop()
    outcomes: list[CommandOutcome] = []
    failures: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: failures.append(context))

    def fail(outcome: CommandOutcome) -> None:
        raise RuntimeError("a caller's fault")

    for on_done in (outcomes.append, fail, outcomes.append):
        pending.send(pending.prepare(COMMAND, on_done, 0.01))
    pending.send(pending.prepare(COMMAND, outcomes.append, 0.02))
    await until(lambda: len(outcomes) == 3)
    assert [str(context["exception"]) for context in failures] == ["a caller's fault"]


@in_skipped_time
async def test_a_command_submitted_from_a_timeout_also_times_out() -> None:
    pending = silent()
    outcomes: list[CommandOutcome] = []

    def again(outcome: CommandOutcome) -> None:
        outcomes.append(outcome)
        pending.send(pending.prepare(COMMAND, outcomes.append, 0.01))

    pending.send(pending.prepare(COMMAND, again, 0.01))
    await until(lambda: len(outcomes) == 2)
    assert len(pending) == 0


@in_loop
async def test_commands_share_one_timer_and_leak_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    pending, loop = silent(), asyncio.get_running_loop()
    armed: list[asyncio.TimerHandle] = []
    call_at = loop.call_at

    def counted(when: float, *rest: Any, **more: Any) -> asyncio.TimerHandle:
        armed.append(call_at(when, *rest, **more))
        return armed[-1]

    def commands_in_memory() -> int:
        gc.collect()
        return sum(type(item) is type(kept) for item in gc.get_objects())

    monkeypatch.setattr(loop, "call_at", counted)
    kept = pending.prepare(COMMAND, lambda outcome: None, 5.0)
    before = commands_in_memory()
    for _ in range(1_000):
        pending.end(pending.prepare(COMMAND, lambda outcome: None, 5.0), OutcomeUnknown("done"))
    assert len(armed) == 1
    pending.end(kept, OutcomeUnknown("done"))
    pending.prepare(COMMAND, lambda outcome: None, 5.0)
    assert commands_in_memory() == before + 1
    pending.close(OutcomeUnknown("closed"))
    assert all(timer.cancelled() for timer in armed)
