"""The rules that tie keys to guards, sessions and TTLs.

- No write takes effect after its guard has ended, and a guard that holds rejects none.
- A key ends with its session or its TTL, and not before.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.common.cluster_time import cluster_time
from chaos.checkers.resources.keys.timeline import Changes, Row, State, Timeline, row_of
from chaos.checkers.resources.keys.writes import steps_of
from chaos.checkers.resources.sessions import session_ends
from chaos.checkers.resources.transactions.guards import GuardTargets, guarded
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation


class Lifetimes:
    """The writer of each value, and the bounds on the ends of grants and sessions."""

    def __init__(self, history: History, writes: list[Operation], timeline: Timeline) -> None:
        self._writes = writes
        self._timeline = timeline
        self._clocks = clocks_of(history)
        self._elapsed = cluster_time(history)
        self._sessions = session_ends(history)
        self._targets = GuardTargets(history)
        self._puts: dict[str, tuple[Operation, float]] = {
            step["value"]: (write, step.get("ttl", 0))
            for write in writes
            for step in steps_of(write)
            if step["op"] == "put"
        }

    def may_expire(self, state: State, changes: Changes, by: int) -> bool:
        """Return whether the end of a session or a TTL can cause these changes by a time."""
        key = changes[0][0]
        row = state.get(key)
        if row is None:
            return False
        held = sorted(key for key, other in state.items() if other.session == row.session)
        if changes == [(key, None) for key in held] and self._sessions.earliest(row.session) <= by:
            return True
        if changes != [(key, None)] or not row.has_ttl or row.value not in self._puts:
            return False
        write, ttl = self._puts[row.value]
        return self._clocks.earliest_expiry(write.begin, ttl) <= by

    def check(self, reads: list[Operation]) -> Iterator[Violation]:
        """Check the guards of all writes, and that no read shows a key after its end."""
        yield from self._check_guards()
        for item in reads:
            if item.ok and item.kind != "keys.watch" and "version" not in item.arguments:
                for shown in item.answer.get("keys", [item.answer]):
                    if self._has_ended(row_of(shown), item.begin):
                        text = f"{shown['key']} is read after the end of its session or TTL"
                        yield Violation("key ended too late", text, evidence(item))

    def _has_ended(self, row: Row, at: int) -> bool:
        sessions, expired = self._sessions, self._elapsed.expired
        if sessions.closed(row.session) < at or expired(sessions.gone(row.session), 0, at):
            return True
        write, ttl = self._puts.get(row.value, (None, 0))
        return write is not None and write.ok and ttl > 0 and expired(write.end, ttl, at)

    def _check_guards(self) -> Iterator[Violation]:
        done = {write.answer["version"]: write for write in self._writes if write.ok}
        done = {version: write for version, write in done.items() if "guards" in write.arguments}
        for version, changes in self._timeline.changes.items():
            for _, row in changes:
                if row is not None and row.value in self._puts:
                    done.setdefault(version, self._puts[row.value][0])
        newest: dict[str, tuple[int, Operation]] = {}  # lock → its highest token, and that write
        for version, write in sorted(done.items()):
            for guard in write.arguments.get("guards", ()):
                proof = self._targets.over.get(guarded(guard))
                if proof is not None and proof.end >= write.begin:
                    proof = None
                if "lock" in guard:
                    token, successor = newest.get(guard["lock"], (0, write))
                    if token > guard["token"]:
                        proof = successor
                    else:
                        newest[guard["lock"]] = guard["token"], write
                if proof is not None:
                    text = f"version {version} was written after the end of its guard {guard}"
                    yield Violation("write past a guard", text, evidence(proof, write))
        for write in self._writes:
            guard = write.answer.get("guard") if write.slug == "guard-failed" else None
            if guard and write.end < self._targets.held_until(guarded(guard), self._clocks):
                text = f"{write.kind} was rejected by its guard {guard}, which held"
                yield Violation("write rejected by a valid guard", text, evidence(write))
