"""Applying another node's command, at once or at the next read barrier."""

from collections.abc import Callable

from raftcoord.commands import AnyCommand, Envelope, encode
from raftcoord.commands.access import OPERATOR
from tests.server.harness import Harness


def apply_remotely(server: Harness, command: AnyCommand) -> None:
    """Apply a command as if another node had submitted it."""
    server.node.append(encode(Envelope("test", 1, 0, 0, OPERATOR, command)))


def apply_at_next_barrier(server: Harness, command: AnyCommand) -> None:
    """Make the node lag by one command, which it applies at the next read barrier."""
    barrier = server.node.read_barrier

    def catching_up(done: Callable[[int | None], None]) -> None:
        server.node.read_barrier = barrier  # type: ignore[method-assign]
        apply_remotely(server, command)
        barrier(done)

    server.node.read_barrier = catching_up  # type: ignore[method-assign]
