"""The rule by which empty nodes found a cluster exactly once (`serve --auto`).

1. An empty node stores a random incarnation.
2. The initial member with the lowest id proposes the first configuration, once all others have
   reported that they hold none. The proposal names each member's incarnation.
3. A node stores the first proposal that it sees, and never another.
4. A node founds the cluster once all initial members hold its proposal, or a peer runs that
   cluster. If a peer runs Raft in any other state, the node joins.

A cluster therefore runs only after it has left a trace in the folder of every initial member, and
one surviving folder prevents a second cluster. A lost folder comes back with a new incarnation,
whose votes do not count. No step depends on time, and reports may be arbitrarily old.
"""

from collections.abc import Mapping
from typing import Literal

import msgspec

from raftcoord.consensus.rules.membership import Configuration, Member


class Waiting(msgspec.Struct, frozen=True, tag="waiting"):
    """Durable state of a node without a journal, which is also its report to its peers."""

    incarnation: int
    proposal: Configuration | None = None


class Running(msgspec.Struct, frozen=True):
    """Peer with a journal. `origin` is that of its configuration; 0 if it has none."""

    origin: int


def next_step(
    me: str, state: Waiting, initial: Mapping[str, Member], peers: Mapping[str, Waiting | Running]
) -> Waiting | Literal["found", "join"]:
    """Return how to start, or the state in which to keep waiting. Store it before reporting it.

    Args:
        initial: the initial members, sorted by id. They need not include `me`.
        peers: the authenticated reports of other nodes.
    """
    origins = {peer.origin for peer in peers.values() if isinstance(peer, Running)}
    # Rule 4: a running peer proves that a cluster exists, so this node must not found another.
    if origins:
        return "found" if state.proposal and state.proposal.origin in origins else "join"
    if me not in initial:
        return state
    everyone = {**peers, me: state}
    reports = {name: one for name in initial if isinstance(one := everyone.get(name), Waiting)}
    proposals = [report.proposal for report in reports.values() if report.proposal]
    # Rules 3 and 4: keep the stored proposal, and wait until all initial members hold it.
    if state.proposal:
        return "found" if proposals.count(state.proposal) == len(initial) else state
    # Rule 3. A proposal with other members comes from a differently configured node.
    if proposals:
        agrees = proposals[0].members.keys() == initial.keys()
        return Waiting(state.incarnation, proposals[0]) if agrees else state
    # Rule 2: only one node proposes, and it needs the incarnation of every member.
    if me != min(initial) or len(reports) < len(initial):
        return state
    members = {
        name: msgspec.structs.replace(member, incarnation=reports[name].incarnation)
        for name, member in initial.items()
    }
    return Waiting(state.incarnation, Configuration(members, origin=state.incarnation))
