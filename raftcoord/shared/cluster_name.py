"""The name by which a client tells its own cluster from others.

Addresses get reused, and a lock in another cluster excludes none of the client's rivals. There are
two checks, because neither is enough:

- A client reads /v1/status before it uses a connection.
- Each plain HTTP request names the cluster in `HEADER`, because a proxy may choose another node for
  it.

A client that has reached its cluster may follow one that was restored from it. A new client may
not: it cannot tell a replacement from a copy for tests, next to which the original still runs.

An application's tests need two exceptions:

- A developer's shell exports `VARIABLE`, which is not meant for a `MemoryCluster`. Such a cluster
  reports the exported name as `stands_in_for`. Unsetting the variable instead would stop the check
  of real clusters.
- `TEST_RUN` overrides every name, so that an address in the application's code or settings cannot
  lead its tests to a real cluster. It is read for each check, since a client may be older.
"""

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from raftcoord.errors import Malformed
from raftcoord.shared import arguments
from raftcoord.shared.inputs import NAME, unquoted

VARIABLE: Final = "RAFTCOORD_CLUSTER_NAME"
TEST_RUN: Final = "RAFTCOORD_TEST_RUN"
"""Variable in which the pytest setting `raftcoord_one_cluster` names the only allowed cluster."""
HEADER: Final = "Raftcoord-Cluster"
OTHER_CLUSTER: Final = "other-cluster"
"""The `reason` of the `Forbidden` with which a node rejects another name in `HEADER`."""


@dataclass
class ClusterName:
    """The cluster that all connections of one client must lead to.

    Attributes:
        name: None accepts any cluster.
        was_reached: whether a node of that cluster has responded.
        is_exported: whether the name came from `VARIABLE`.
    """

    name: str | None = None
    was_reached: bool = False
    is_exported: bool = False

    @classmethod
    def of(cls, cluster: str | None) -> Self:
        """Parse a client's argument `cluster`, as a node parses its own name. Raises Malformed.

        Args:
            cluster: None reads `VARIABLE`, and "" accepts any cluster.
        """
        source = VARIABLE if cluster is None else "cluster"
        given = os.environ.get(VARIABLE, "") if cluster is None else arguments.text(source, cluster)
        name = unquoted(given)
        if name and not NAME.fullmatch(name):
            allowed = "the nodes' cluster.name, of up to 64 letters, digits and _.-"
            text = f"{source} is {arguments.shown(given)}; allowed: {allowed}"
            raise Malformed(text, field="cluster", allowed=allowed)
        return cls(name or None, is_exported=cluster is None)

    @property
    def required(self) -> str | None:
        """The name that a node's cluster must have now; None if any is allowed."""
        return os.environ.get(TEST_RUN) or self.name

    def headers(self) -> dict[str, str]:
        """Return the headers with which the nodes of other clusters reject a request."""
        return {HEADER: self.required} if self.required else {}

    def mismatch(self, url: str, status: Mapping[str, Any]) -> str | None:
        """Return why a new client must not use a node, or None if it may.

        Args:
            status: the node's /v1/status, or anything else with its `cluster`.
        """
        if self.required in (None, status["cluster"]):
            return None
        if os.environ.get(TEST_RUN):
            return (
                f"{url} belongs to cluster {status['cluster']}, but raftcoord_one_cluster allows"
                " only the test run's cluster: take the address from RAFTCOORD_NODES, as a client"
                " without addresses does, and do not overwrite that variable"
            )
        if self.is_exported and self.name == status.get("stands_in_for"):
            return None
        advice = "correct the address, or the name"
        if descends_from(status, self.name):
            advice = f"if that restored cluster has replaced {self.name}, update the name"
        return (
            f"{url} belongs to cluster {status['cluster']}, not {self.name}: {advice} in"
            f" {VARIABLE}, cluster= or --cluster"
        )


def descends_from(status: Mapping[str, Any], cluster: str | None) -> bool:
    """Return whether the node with this /v1/status was restored or recovered from a cluster."""
    return any(ancestor["cluster"] == cluster for ancestor in status.get("ancestors", ()))
