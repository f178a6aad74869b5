"""Surveys: a member asks others which voters they reach, and how long their syncs take.

Raft's own messages show only the connections to the leader. Whether the followers could elect
another one depends on the connections among them. A survey changes no state of Raft.
"""

import asyncio
from collections.abc import Callable, Iterable

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import Core
from raftcoord.consensus.rules.slow_disks import is_slow
from raftcoord.consensus.transport.peers import PeerNode, peer_node

TIMEOUT = 0.5
"""Seconds to wait for the responses. A probe that runs a survey must respond within a second."""
POLL = 0.01
FRESH = 2.0
"""Seconds for which a response counts as current."""


class Surveys:
    """Both sides of a survey.

    Attributes:
        available: returns the voters that this node reports as available.
        leaving: whether this node is about to stop. It then leaves itself out of its responses.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.available: Callable[[], frozenset[str]] = frozenset
        self.leaving = False
        self._round = 0
        self._answers: dict[str, msg.SurveyAnswer] = {}
        self._answered_at: dict[str, float] = {}

    async def ask(self, members: Iterable[str]) -> dict[str, frozenset[str]]:
        """Return the available voters as seen by each of `members` that responds in time.

        Every response was sent after this call began.
        """
        core = self._core
        asked = self.send(members)
        number = self._round
        deadline = core.now() + TIMEOUT
        while True:
            views = {
                name: frozenset(answer.available)
                for name, answer in self._answers.items()
                if name in asked and answer.round >= number
            }
            if len(views) == len(asked) or core.now() >= deadline:
                return views
            await asyncio.sleep(POLL)

    def send(self, members: Iterable[str]) -> list[str]:
        """Begin a survey, and return those of `members` that are connected."""
        core = self._core
        self._round += 1
        asked = [name for name in sorted(members) if core.net.connection(name) is not None]
        for name in asked:
            core.send(peer_node(name), msg.Survey(term=core.term, round=self._round))
        core.host.wake()
        return asked

    def sync_times(self) -> dict[str, float]:
        """Return the sync time of each voter that has reported one within `FRESH`."""
        since = self._core.now() - FRESH
        return {
            name: answer.sync_seconds
            for name, answer in self._answers.items()
            if answer.sync_seconds is not None and self._answered_at[name] > since
        }

    def fresh_answer(self, name: str) -> msg.SurveyAnswer | None:
        """Return a voter's response, if it has sent one within `FRESH`."""
        since = self._core.now() - FRESH
        return self._answers[name] if self._answered_at.get(name, since) > since else None

    def serving_without_me(self) -> list[str]:
        """Return the voters that have reported themselves, but not this node, within `FRESH`.

        A voter reports itself only while it has a leader.
        """
        since = self._core.now() - FRESH
        return sorted(
            name
            for name, answer in self._answers.items()
            if self._answered_at[name] > since
            if name in answer.available and self._core.me not in answer.available
        )

    def on_survey(self, node: PeerNode, m: msg.Survey) -> None:
        """Respond with the voters that this node could form a quorum with."""
        core = self._core
        available = self.available()
        # As leader, a node with entries left to apply would serve nothing until it has finished.
        is_behind = core.commit - core.applied > core.settings.promote_within
        if self.leaving or is_behind or is_slow(core.sync_seconds):
            available -= {core.me}
        answer = msg.SurveyAnswer(
            term=core.term,
            round=m.round,
            available=sorted(available),
            sync_seconds=core.sync_seconds,
            tail_cut=core.log.abstains and not core.log.began_late,
            began_late=core.log.began_late,
        )
        core.send(node, answer)

    def on_survey_answer(self, node: PeerNode, m: msg.SurveyAnswer) -> None:
        """Keep a member's latest response."""
        if node.id in self._core.voters:
            self._answers[node.id] = m
            self._answered_at[node.id] = self._core.now()
