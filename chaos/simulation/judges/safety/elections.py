"""Election safety: at most one leader per term, elected by durable votes of a majority.

Source: Raft paper, §5.2 and figure 3 (Election Safety); figure 2 (votedFor is on stable storage
before a vote is sent).
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.judges.safety.durable_journal import DurableJournal
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.safety.quorums import DurableJournals
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation

ELECTIONS = "election safety"


class ElectionSafety(Observer):
    """Record of each term's leader, which cannot lead it again after a restart or step-down."""

    def __init__(self) -> None:
        self._leaders: dict[int, tuple[str, int]] = {}
        self._roles: dict[str, tuple[str, int]] = {}
        self._lives: dict[str, int] = {}

    def started(self, time: float, member: str, life: int) -> None:
        self._lives[member] = life
        self._roles.pop(member, None)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._roles.pop(member, None)

    def role(self, time: float, member: str, role: str, term: int) -> None:
        before = self._roles.get(member)
        self._roles[member] = (role, term)
        if before is not None and term < before[1]:
            raise Violation(ELECTIONS, f"{member} goes back from term {before[1]} to {term}")
        if role != "leader" or before == (role, term):
            return
        life = self._lives.get(member, 0)
        led = self._leaders.get(term)
        if led is not None:
            other = f"{led[0]} (process {led[1]})"
            raise Violation(
                ELECTIONS, f"{other} led term {term}, now {member} (process {life}) does"
            )
        self._leaders[term] = (member, life)


class Votes(Observer):
    """Check of the durable votes: a majority for each leader, one per member and term.

    Must receive each event after `DurableJournals`.
    """

    def __init__(self, logs: Logs, journals: DurableJournals) -> None:
        self._logs = logs
        self._journals = journals
        self._leaders: set[tuple[str, int]] = set()

    def role(self, time: float, member: str, role: str, term: int) -> None:
        if role != "leader" or (member, term) in self._leaders or not self._journals.refresh():
            return
        self._leaders.add((member, term))

        def voted(durable: DurableJournal) -> bool:
            return durable.damaged or durable.votes.get(term) == member

        lacking = self._journals.lacking(self._logs.last(member), voted)
        if lacking is not None:
            text = f"{member} leads term {term} by the durable votes of {lacking}"
            raise Violation(ELECTIONS, text)

    def tick(self, time: float, world: Any) -> None:
        self._journals.refresh()
        for member in world.hosts:
            given: dict[tuple[int | None, int], str] = {}
            for durable in self._journals.former(member):
                for term, vote in durable.votes.items():
                    first = given.setdefault((durable.incarnation, term), vote)
                    if first != vote:
                        text = f"{member} voted for {first} and for {vote} in term {term}"
                        raise Violation(ELECTIONS, text)
