"""A leader that a crowd can overload.

Callbacks usually take no virtual time, so no load is too high. Here, each takes the same time. A
rejection needs about two, a write five and a new connection twelve, which are the proportions of
their real costs (`raftcoord.server.flow.start_queue`). The model has no garbage collector and no
TLS, so it shows how the limits interact, and predicts no rate.

To keep a run cheap, the crowd, the processor's speed and the node's limits are all divided by
`SCALE`. Turns and waits then last as long as they would at full size.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from chaos.simulation.cluster import probe
from chaos.simulation.cluster.members import HTTP_PORT, Member
from raftcoord.server.connections import listener, server
from raftcoord.server.flow import start_queue
from raftcoord.server.process import Process

if TYPE_CHECKING:
    from chaos.simulation.runtime.loop import VirtualLoop

SCALE = 4
CALLBACKS_PER_WRITE = 5
_LIMITS = {
    listener: ("ACCEPTS_PER_TURN", "BACKLOG"),
    server: ("INPUTS_PER_TURN",),
    start_queue: ("STARTS_PER_TURN", "FEW", "SHORT_QUEUE", "LONG_QUEUE", "CAPACITY"),
}


@contextmanager
def scaled_limits() -> Iterator[None]:
    """Divide the limits of flow control by `SCALE`, for nodes that start within the block."""
    with ExitStack() as stack:
        for module, names in _LIMITS.items():
            for name in names:
                stack.enter_context(patch.object(module, name, getattr(module, name) // SCALE))
        # The crowd's connections must not depend on this machine's limit of open files.
        stack.enter_context(patch("raftcoord.server.process._connection_limit", lambda: 1 << 16))
        # A real node applies a turn's commands in one slice.
        stack.enter_context(patch.object(probe, "STEPS_PER_SLICE", 1_000))
        yield


def limit_capacity(loop: VirtualLoop, member: Member, writes: float) -> None:
    """Limit a node to about so many writes per second, and give it the product's listener."""
    process = member.process
    assert process is not None
    assert process.server is not None
    process.server.close()
    with loop.host(member.name):
        socket: Any = loop.bind(HTTP_PORT + member.number)
        listener.listen(socket)
        loop.create_task(Process.accept(process, socket))
    loop.throttle(member.name, writes * CALLBACKS_PER_WRITE)
