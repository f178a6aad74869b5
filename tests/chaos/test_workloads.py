"""Tests of running workload coroutines with a blocking agent."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import pytest

from chaos.history import FORMAT, Header, Writer
from chaos.workloads.driver.agent import Agent, drive


def test_a_coroutine_that_waits_for_something_else_is_refused() -> None:
    async def lost() -> None:
        await asyncio.sleep(0)

    with pytest.raises(RuntimeError, match="may only wait with"):
        drive(lost())


def test_agent_returns_the_recorded_operation(tmp_path: Path) -> None:
    agent = Agent("c1.x", {"n1": 1}, Writer(tmp_path / "h", Header(FORMAT)), Random(5))
    asked = drive(agent.ask("lock.read", name="a", wait=None))
    assert (asked.outcome, asked.node, asked.arguments) == ("never-sent", "n1", {"name": "a"})
    assert asked.begin <= asked.end <= agent.seconds() * 1e9
