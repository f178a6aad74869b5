"""The checks with which the block of `Database.lock` reports a known loss as `LockLost`."""

from collections.abc import Iterator
from contextlib import contextmanager

from raftcoord.client.locks.grants import BaseGrant
from raftcoord.errors import GuardFailed


def ensure_kept(grant: BaseGrant) -> None:
    """Raise LockLost after a known loss. A closing client still keeps the lock for the block."""
    if grant._known_loss() is not None:
        raise grant._error()


@contextmanager
def explaining_fence(grant: BaseGrant) -> Iterator[None]:
    """Enclose the fence, and replace its GuardFailed if a known loss is the cause."""
    try:
        yield
    except GuardFailed:
        ensure_kept(grant)
        raise
