"""The choices that a cluster's first leader records in its first command."""

from raftcoord.commands.versions import BEGINS_CLOSED
from raftcoord.consensus.status import NodeStatus
from raftcoord.machine.machine import Machine
from raftcoord.machine.successor import token_floor
from raftcoord.server.config.config import Config


def first_token(config: Config, machine: Machine, unix_time: float, *, is_auto: bool) -> int:
    """Return the lowest token and ring version of the cluster.

    Args:
        is_auto: whether `--auto` has created the data. It cannot tell a first start from the loss
            of all data, so the tokens must exceed those of any earlier cluster.
    """
    ancestors = len(machine.transactions.ancestors)
    if ancestors or (is_auto and not config.has_first_token):
        return max(config.first_token, token_floor(unix_time, ancestors))
    return config.first_token


def begins_closed(machine: Machine, status: NodeStatus) -> bool:
    """Return whether to found the cluster with `FoundCluster.closed`.

    A restored cluster inherits the answer from its backup. A connected member of the previous
    release could not apply the command, and would stop. It admits everyone in any case.
    """
    levels = [status.known, *(peer.level or 0 for peer in status.peers.values() if peer.connected)]
    return not machine.transactions.ancestors and min(levels) >= BEGINS_CLOSED
