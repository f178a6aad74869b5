"""Identities that hold their whole share of a limit, as problems for /v1/cluster."""

from typing import Final, NamedTuple

from raftcoord.commands import Need
from raftcoord.machine.access.access import Access
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.operations.health_problems import HealthProblem

HIDDEN: Final = "(hidden)"
"""Replacement for a name that the caller has no permission to read."""


class FullShare(NamedTuple):
    """An identity that gets no more under one of a node's limits.

    Attributes:
        setting: the configuration key of the limit.
    """

    identity: str
    setting: str

    def describe(self, node: str) -> HealthProblem:
        """Return the problem."""
        return HealthProblem("share-full", identity=self.identity, setting=self.setting, node=node)


def full_shares(gateway: Gateway) -> list[FullShare]:
    """Return the largest holder of each of this node's limits, if it gets no more."""
    found: dict[FullShare, None] = {}  # one key sets several limits
    for setting, places in gateway.shared_limits():
        if (
            places.is_reached
            and (identity := places.largest_holder())
            and not places.admits(identity)
        ):
            found[FullShare(identity, setting)] = None
    return list(found)


def may_name(access: Access, caller: str | None, identity: str) -> bool:
    """Return whether a caller could also learn the name of an identity from other routes.

    Args:
        caller: its identity; None for the node itself.
    """
    if caller is None or not access.begun:
        return True
    return identity == caller or access.allows(caller, Need("admin", "*"))
