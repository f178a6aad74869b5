"""Linearizable reads without log entries (§8; dissertation §6.4, "ReadIndex").

Each append carries a round number, which the response echoes. The leader serves a read at the
commit index of its arrival, once a quorum has echoed a round that began after the arrival. No newer
leader can then have committed anything before the read arrived. There are no leader leases, so
correctness does not depend on clocks.
"""

from collections.abc import Callable

import msgspec

ReadDone = Callable[[int | None], None]
"""Called with the read index, or with None if no leader could confirm one."""


class _Round(msgspec.Struct, frozen=True):
    number: int
    index: int
    reads: list[ReadDone]


class ReadRounds:
    """Reads awaiting confirmation at the leader. Reads of the same turn share a round."""

    def __init__(self) -> None:
        self._fresh: list[ReadDone] = []
        self._begun: list[_Round] = []

    def add(self, done: ReadDone) -> None:
        """Add a read to the next round."""
        self._fresh.append(done)

    @property
    def fresh(self) -> bool:
        """Whether a round must begin."""
        return bool(self._fresh)

    @property
    def waiting(self) -> bool:
        """Whether a round is under way."""
        return bool(self._begun)

    def begin(self, number: int, commit: int) -> None:
        """Start round `number` for all reads added so far, with `commit` as their read index."""
        self._begun.append(_Round(number, commit, self._fresh))
        self._fresh = []

    def serve(
        self, echoed: dict[str, int], has_quorum: Callable[[list[str]], bool], me: str
    ) -> list[tuple[ReadDone, int]]:
        """Remove and return the reads of all rounds that a quorum has echoed.

        Args:
            echoed: highest echoed round by member.
        """
        served: list[tuple[ReadDone, int]] = []
        while self._begun:
            begun = self._begun[0]
            heard = [member for member, number in echoed.items() if number >= begun.number]
            if not has_quorum([*heard, me]):
                break
            served.extend((done, begun.index) for done in begun.reads)
            del self._begun[0]
        return served

    def drop_all(self) -> list[ReadDone]:
        """Remove and return all pending reads."""
        dropped = [done for begun in self._begun for done in begun.reads] + self._fresh
        self._begun, self._fresh = [], []
        return dropped


class AskedReads:
    """A follower's reads. Reads of the same turn share one request to the leader.

    Args:
        run: a number unique to this process among all runs and incarnations of the node.
    """

    def __init__(self, run: int) -> None:
        self._run = run
        self._counter = 0
        self._fresh: list[ReadDone] = []
        self._asked: dict[tuple[int, int], list[ReadDone]] = {}

    def add(self, done: ReadDone) -> None:
        """Add a read to the next request."""
        self._fresh.append(done)

    def ask(self) -> tuple[int, int] | None:
        """Group the new reads into a request and return its id, or None if there are none."""
        if not self._fresh:
            return None
        self._counter += 1
        request = (self._run, self._counter)
        self._asked[request] = self._fresh
        self._fresh = []
        return request

    def answered(self, request: tuple[int, int]) -> list[ReadDone]:
        """Remove and return the reads of a request."""
        return self._asked.pop(request, [])

    def drop_all(self) -> list[ReadDone]:
        """Remove and return all pending reads."""
        dropped = [done for reads in self._asked.values() for done in reads] + self._fresh
        self._asked, self._fresh = {}, []
        return dropped
