"""A gateway whose node commits after a chosen delay, in virtual time."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any

from chaos.simulation.runtime.loop import VirtualLoop
from raftcoord.server.gateway.gateway import Gateway
from tests.server.controlled import ControlledNode
from tests.server.gateway.helpers import opened

COMMIT = 0.001


def in_virtual_time(test: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    @wraps(test)
    def run() -> None:
        loop = VirtualLoop(1)
        try:
            loop.run_until_complete(test())
        finally:
            loop.close()

    return run


def committing_in(seconds: float) -> tuple[Gateway, ControlledNode]:
    gateway, node = opened()
    node._process = partial(asyncio.get_running_loop().call_later, seconds, node._process)
    return gateway, node
