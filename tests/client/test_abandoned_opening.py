"""A session that fails to open after its caller has given up."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from raftcoord.client.leases import LeaseManager
from raftcoord.errors import NoLeader


def test_failure_is_not_reported_to_the_event_loop() -> None:
    async def request(*_: Any, **__: Any) -> None:
        await asyncio.sleep(0.05)
        raise NoLeader("no leader")

    async def give_up() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: reported.append(context["message"]))
        background = SimpleNamespace(submit=loop.create_task)
        leases = LeaseManager(background, SimpleNamespace(request=request), {})
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(leases.get(5.0, object()), 0.01)
        await asyncio.sleep(0.1)

    reported: list[str] = []
    asyncio.run(give_up())
    assert reported == []
