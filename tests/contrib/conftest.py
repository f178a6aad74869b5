"""The fixtures of raftcoord's pytest plugin."""

from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster

__all__ = ["raftcoord_client", "raftcoord_cluster"]
