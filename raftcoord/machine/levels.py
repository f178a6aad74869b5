"""Raising the cluster's feature level; see `commands.versions`."""

from raftcoord.commands.versions import COMPARED
from raftcoord.machine.store.tables import LEVEL, Store


def raise_level(store: Store, level: int) -> None:
    """Raise the feature level, unless it is already as high."""
    if level > store.level:
        if store.level < COMPARED <= level:
            store.digest = 0  # at level 1, builds may have stored different messages
        store.set(store.counters, LEVEL, level)
