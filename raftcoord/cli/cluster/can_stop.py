"""`raftcoord cluster can-stop`: whether the cluster keeps serving without some members.

The problems of `cluster show` cannot tell: they include those of applications. The leader's view
alone cannot either: it shows neither a follower's own state nor the connections among followers.
The check therefore reads /v1/status of every member, which needs no credential. A member that
cannot be asked does not count.

The statuses are not from one instant, so under load the members always seem to differ. A member
has caught up if it has everything that any member had in the previous round of requests.
"""

import sys
import time
from collections.abc import Collection, Iterator
from dataclasses import asdict, dataclass, replace
from math import ceil

import click

from raftcoord.cli.cluster.asking import IS_NAMESAKE, Responses, View, ask_members
from raftcoord.cli.shared.common import AS_JSON, duration, echo, echo_json, with_client
from raftcoord.cli.shared.old_nodes import OLDEST_LEVEL, OLDEST_RELEASE
from raftcoord.client import Client
from raftcoord.consensus.rules.slow_disks import DEFAULT_TTL, is_slow, supported_ttl
from raftcoord.errors import Malformed
from raftcoord.server.operations.majority import connected_majority, missing_connections
from raftcoord.shared.cluster_name import VARIABLE, ClusterName

UNSAFE = 1
INTERVAL = 1.0
"""Seconds between two rounds of requests, and so the time in which a member must catch up."""
_SEE = "see `raftcoord cluster show` and its log"


@dataclass(frozen=True)
class Verdict:
    """The command's output.

    Attributes:
        safe: whether the members can stop.
        reason: why, in one sentence.
        obstacles: the defects of all members and connections, also if the stop is safe.
    """

    cluster: str
    leader: str | None
    safe: bool
    reason: str
    obstacles: list[str]


@click.command("can-stop")
@click.argument("members", metavar="[MEMBER]...", nargs=-1)
@click.option(
    "--wait",
    type=duration(),
    default=0,
    help="Repeat the check for this long, until it succeeds.",
)
@click.option(
    "--ttl",
    type=duration(),
    default=DEFAULT_TTL,
    help=f"The shortest lease that clients must keep. Default: {DEFAULT_TTL:g} s.",
)
@AS_JSON
@with_client
def can_stop(
    client: Client, members: tuple[str, ...], wait: float, ttl: float, as_json: bool
) -> None:
    """Check that the cluster keeps serving if these members stop together.

    A majority of the voters must remain that are ready, have caught up, have intact files and disk
    space, sync fast enough for --ttl, and are connected to each other. Without MEMBER, all members
    must be such voters, and any one of them must be able to stop. Problems of applications, memory
    and backups do not count.

    Asks every member, at --nodes or at the address that the others list; a member that does not
    answer does not count. Needs no credential. The check reserves nothing, so do not let two
    operators or scripts stop nodes at the same time.

    Exit status: 0 safe; 1 not safe, or cannot tell; 64 no such member; 69 no node responds.
    """
    deadline = time.monotonic() + wait
    earlier: Responses | None = None
    while True:
        is_last = earlier is not None and time.monotonic() >= deadline
        responses = ask_members(client, "/v1/status", _peer_addresses)
        if is_last:
            responses.require_any()
        if responses.views:
            previous = earlier if earlier and _is_comparable(earlier, responses) else responses
            verdict = judge(members, responses, previous, ttl)
            if doubt := _doubt_about_cluster(responses):
                verdict = replace(verdict, safe=False, reason=doubt)
            if verdict.safe or is_last:
                break
        earlier = responses
        time.sleep(INTERVAL)
    if as_json:
        echo_json(asdict(verdict))
    else:
        echo(f"{'Yes' if verdict.safe else 'No'}: {verdict.reason}.")
        for obstacle in verdict.obstacles:
            echo(f"! {obstacle}")
    if not verdict.safe:
        sys.exit(UNSAFE)


def _peer_addresses(status: View) -> dict[str, str]:
    """Return the HTTP address of each other member in a /v1/status, by id."""
    return {name: peer["http"] for name, peer in status["peers"].items()}


def _is_comparable(earlier: Responses, responses: Responses) -> bool:
    """Return whether the previous round has statuses, and of the same cluster as this one."""
    if not earlier.views:
        return False
    before, now = earlier.freshest(), responses.freshest()
    return (before["cluster"], before["origin"]) == (now["cluster"], now["origin"])


def _doubt_about_cluster(responses: Responses) -> str | None:
    """Return why the verdict may concern the wrong cluster, or None.

    Without a required name, the first address decides. Another cluster at a member's address is no
    reason for doubt: that is a host which was left out of a restore.
    """
    latest = responses.freshest()
    listed = _peer_addresses(latest).values()
    if any(url.split("://")[1] not in listed for url in responses.namesakes):
        return f"cannot tell which cluster named {latest['cluster']} is meant; correct --nodes"
    others = {name for url, name in responses.foreign.items() if url.split("://")[1] not in listed}
    if not others or ClusterName.of(None).required:
        return None
    names = " or ".join(sorted({latest["cluster"], *others}))
    return f"cannot tell whether cluster {names} is meant; correct --nodes, or set {VARIABLE}"


def judge(
    stopping: Collection[str], responses: Responses, earlier: Responses, ttl: float
) -> Verdict:
    """Decide whether members can stop.

    Args:
        stopping: their ids; empty for any one member of a cluster without obstacles.
        responses: the members' /v1/status.
        earlier: the previous round's, which each member must have caught up with.
        ttl: seconds of the shortest lease that must survive.

    Raises:
        Malformed: the cluster has no such member.
    """
    latest = responses.freshest()
    votes = {name: peer["voter"] for name, peer in latest["peers"].items()}
    votes[latest["node"]] = latest["role"] != "learner"
    # A node without a leader may have an outdated list of members.
    if latest["leader"] is not None and (absent := sorted(set(stopping) - votes.keys())):
        known = ", ".join(sorted(votes))
        text = f"cluster {latest['cluster']} has no member {absent[0]}; its members are {known}"
        raise Malformed(text, field="member", allowed=known)
    unfit = {
        name: defect
        for name in sorted(votes)
        if (defect := next(_defects(name, votes[name], responses, earlier, ttl), None))
    }
    views = {name: _connections(responses.views[name]) for name in votes if name not in unfit}
    obstacles = [f"{name} {text}" for name, text in unfit.items()] + missing_connections(views)
    obstacles += [f"{url} belongs to cluster {name}" for url, name in responses.foreign.items()]
    obstacles += [f"{url} {IS_NAMESAKE}" for url in responses.namesakes]
    voters = sum(votes.values())

    def majority_without(names: Collection[str]) -> tuple[str, ...]:
        return connected_majority({one: views[one] for one in views if one not in names}, voters)

    # A member that the others reach, but this command does not, may well be healthy.
    unknown = sorted((_connections(latest) & {*filter(votes.get, votes)}) - responses.views.keys())
    if stopping:
        unknown = [name for name in unknown if name not in stopping]
        could_be_safe = len({*views, *unknown} - {*stopping}) > voters // 2
    else:
        could_be_safe = voters >= 3 and unfit.keys() == {*unknown}

    named = ", ".join(sorted(set(stopping)))
    if latest["leader"] is None:
        safe, reason = False, "no member that answers knows a leader"
    elif (level := max(view["level"] for view in responses.views.values())) < OLDEST_LEVEL:
        # A node that returned with this version could not serve under the present leader.
        safe = False
        reason = (
            f"an earlier upgrade has stayed at feature level {level}: first finish it with the"
            f" command and the manual of {OLDEST_RELEASE}"
        )
    elif stopping and (majority := majority_without(stopping)):
        safe, reason = True, f"without {named}, the majority {', '.join(majority)} remains"
    elif unknown and could_be_safe:
        safe, reason = False, f"cannot tell without an answer from {', '.join(unknown)}"
    elif stopping:
        safe = False
        reason = (
            f"writes need {voters // 2 + 1} of {voters} voters; without {named}, too few remain"
        )
    elif obstacles:
        safe, reason = False, "not all members are healthy voters"
    elif all(majority_without([name]) for name in votes):
        safe, reason = True, f"all {voters} members are healthy voters, and any one can stop"
    else:
        safe, reason = False, "with fewer than 3 voters, writes need all of them"
    return Verdict(latest["cluster"], latest["leader"], safe, reason, obstacles)


def _connections(status: View) -> frozenset[str]:
    peers = status["peers"]
    return frozenset([status["node"], *(name for name in peers if peers[name]["connected"])])


def _defects(
    name: str, is_voter: bool, responses: Responses, earlier: Responses, ttl: float
) -> Iterator[str]:
    """Yield the reasons why a member cannot be part of a majority, the most specific first."""
    latest, own = responses.freshest(), responses.views.get(name)
    listed = latest["peers"].get(name, {})
    if own is None:
        text = f"does not answer at {listed['http']} ({responses.error_at(listed['http']).detail})"
        if listed["connected"]:
            text += f", but is connected to {latest['node']}; if it has another address, add"
            text += " that to --nodes"
        yield text
        return
    if not is_voter or own["role"] == "learner":
        yield "is a learner, and does not vote yet"
    if own["damaged"]:
        yield f"has a damaged file, and could not restart; {_SEE}"
    if own["full"]:
        yield "has a full disk"
    if is_slow(sync := own["sync_seconds"], ttl):
        yield (
            f"has a slow disk: a sync takes {sync * 1000:.0f} ms, so leases shorter than"
            f" {ceil(supported_ttl(sync))} s can expire; repair it, or pass your clients' --ttl"
        )
    if own["leader"] is None:
        yield f"knows no leader; {_SEE}"
    if own["term"] != latest["term"]:
        yield f"is in term {own['term']}, and {latest['node']} in term {latest['term']}"
    if not own["ready"]:
        yield f"is not ready; {_SEE}"
    # A host that is not connected may belong to a former cluster of the same name.
    # For a member that missed the previous round, only its present status is known.
    known = responses.views | earlier.views
    before = [known[one] for one in _connections(latest) & known.keys()]
    if (missing := max(one["revision"] for one in before) - own["revision"]) > 0:
        yield f"is behind: it has not applied {missing} commands"
    # Only the entries that a follower has acknowledged count towards a majority.
    if listed and latest["role"] == "leader":
        missing = max(one["commit"] for one in before) - (listed["match"] or 0)
        if missing > 0:
            yield f"is behind: it has not acknowledged {missing} log entries"
