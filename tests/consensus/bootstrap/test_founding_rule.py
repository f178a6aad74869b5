"""Exhaustive search of the states that `rules.founding` can reach.

A crash needs no step of its own: a node keeps its stored state and forgets reports, and each step
is tried with every choice of reports, including none.
"""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

import pytest

from raftcoord.consensus.rules.founding import Running, Waiting, next_step
from raftcoord.consensus.rules.membership import (
    Configuration,
    Member,
    decode_configuration,
    encode_configuration,
)

INITIAL = {name: Member(f"{name}:1", f"{name}:2") for name in "abc"}
Report = Waiting | Running


class Folder(NamedTuple):
    """One data folder. The proposal is encoded, so that states can be hashed."""

    name: str
    incarnation: int
    proposal: bytes = b""
    started: str = ""

    @property
    def state(self) -> Waiting:
        proposal = decode_configuration(self.proposal) if self.proposal else None
        return Waiting(self.incarnation, proposal)

    def reports(self) -> list[Report]:
        """Return all reports that this folder has sent, the latest last."""
        sent: list[Report] = [Waiting(self.incarnation), *([self.state] if self.proposal else [])]
        if self.started == "found":
            return [*sent, Running(decode_configuration(self.proposal).origin)]
        return [*sent, Running(0)] if self.started else sent


World = tuple[Folder, ...]


def empty(names: str) -> World:
    return tuple(Folder(name, number) for number, name in enumerate(names, 1))


def steps(world: World, *, stale: bool) -> Iterator[World]:
    """Yield the worlds after one step of one node; with `stale`, on reports of any age."""
    sent: dict[str, list[Report | None]] = {name: [None] for name in INITIAL}
    for folder in world:
        sent[folder.name] += folder.reports()[0 if stale else -1 :]
    for at, folder in enumerate(world):
        others, state = [name for name in INITIAL if name != folder.name], folder.state
        for reports in () if folder.started else product(*(sent[name] for name in others)):
            peers = {name: one for name, one in zip(others, reports, strict=True) if one}
            step = next_step(folder.name, state, INITIAL, peers)
            if step == state:
                continue
            if isinstance(step, Waiting):
                assert step.proposal is not None
                assert (step.incarnation, state.proposal) == (state.incarnation, None)
                after = folder._replace(proposal=encode_configuration(step.proposal))
            else:
                after = folder._replace(started=step)
            yield (*world[:at], after, *world[at + 1 :])


def reachable(*worlds: World, stale: bool) -> Iterator[World]:
    seen, pending = set(worlds), list(worlds)
    while pending:
        yield (world := pending.pop())
        for after in steps(world, stale=stale):
            if after not in seen:
                seen.add(after)
                pending.append(after)


def clusters(world: World) -> set[bytes]:
    return {folder.proposal for folder in world if folder.started == "found"}


@pytest.mark.parametrize("lost", ["aa", "ab", "ac", "bb", "bc", "cc"])
def test_two_lost_folders_never_give_a_second_cluster(lost: str) -> None:
    """Old and new folders run side by side, as after the forced deletion of a partitioned pod."""
    assert {len(clusters(one)) for one in reachable(empty("abc" + lost), stale=True)} == {0, 1}


@pytest.mark.slow
def test_the_search_finds_the_second_cluster_if_all_folders_are_lost() -> None:
    assert any(len(clusters(world)) == 2 for world in reachable(empty("abcabc"), stale=True))


@pytest.mark.parametrize("lost", INITIAL)
def test_a_folder_lost_at_any_step_leaves_a_cluster_with_a_quorum(lost: str) -> None:
    wiped = [
        tuple(Folder(lost, 9) if folder.name == lost else folder for folder in world)
        for world in reachable(empty("abc"), stale=True)
    ]
    ends = [one for one in reachable(*wiped, stale=False) if not any(steps(one, stale=False))]
    assert ends
    for world in ends:
        (first,) = map(decode_configuration, clusters(world))
        voters = [one for one in world if first.members[one.name].incarnation == one.incarnation]
        assert all(folder.started for folder in world)
        assert len(voters) >= 2
        assert clusters(tuple(voters)), "a voter must know the configuration to campaign"


def test_a_later_member_only_joins() -> None:
    ready = {name: Waiting(1, Configuration(INITIAL, 1)) for name in INITIAL}
    assert next_step("d", Waiting(4), INITIAL, ready) == Waiting(4)
    assert next_step("d", Waiting(4), INITIAL, {"b": Running(1)}) == "join"


def test_a_proposal_for_other_members_is_not_stored() -> None:
    smaller = Configuration(INITIAL, 1).without("c")
    assert next_step("b", Waiting(2), INITIAL, {"a": Waiting(1, smaller)}) == Waiting(2)
