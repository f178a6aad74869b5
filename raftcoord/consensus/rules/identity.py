"""Whether a peer's data belongs to the same cluster as this node's.

A name and a secret do not show that: an operator founds a cluster again with the same ones, or
copies them to staging. Raft would then match two unrelated logs by index and term, and the nodes
would serve different states. So the handshake compares two numbers, either of which is 0 on a node
that has not learned it yet:

- The **founding number** is drawn by a cluster's first command, so data from 0.2.0 on has one. A
  node presents it once it has committed a command.
- The **origin** is part of the configuration. `--auto` and a restore choose it before there is a
  log. Any other cluster gets one from its leader.
"""

from typing import Final, Protocol

NO_FIRST_COMMAND: Final = 1
"""Founding number of a cluster that began without the first command."""


class Presented(Protocol):
    """The numbers that a node presents in the handshake; see `handshake.Identity`."""

    @property
    def origin(self) -> int: ...
    @property
    def founding(self) -> int: ...


def is_same_cluster(me: Presented, peer: Presented) -> bool:
    """Return whether the peer may have this cluster's data, or none."""
    if me.founding and peer.founding and me.founding != peer.founding:
        return False
    if me.origin and peer.origin:
        return me.origin == peer.origin
    return True
