"""Checker for ring handoff: at most one owner may serve a key at any time.

Once a lookup reports a key as settled for a session, that session may serve it until it
acknowledges a later version or ends. These ownerships must not overlap, and their tokens must
increase.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from chaos.checkers.facts import session_of
from chaos.checkers.lives import Life
from chaos.checkers.order import Seen, falls
from chaos.checkers.sessions import session_lives
from chaos.checkers.violation import Violation, shown
from chaos.history import History, Operation

Served = tuple[int, int]
"""Session and the token under which it serves a key."""


def judge(history: History) -> Iterator[Violation]:
    for (ring, key), lives in _served(history).items():
        name = f"{key} of ring {ring}"
        for first, second in _together(lives):
            text = f"{name} was settled for {second.name} while {first.name} may have served it"
            yield Violation("two owners of a key", text, _operations(first, second))
        seen = [
            Seen(item, token, made=False)
            for (_, token), life in lives.items()
            for item in life.alive
        ]
        for earlier, later in falls(seen):
            text = f"{name} had token {earlier.number}, and later {later.number}"
            yield Violation(
                "ownership token decreases", text, shown(earlier.operation, later.operation)
            )
        owners: dict[int, Life] = {}
        for (_, token), life in lives.items():
            other = owners.setdefault(token, life)
            if other is not life:
                text = f"{name} has token {token} for {other.name} and for {life.name}"
                yield Violation("ownership token repeated", text, _operations(other, life))


def _served(history: History) -> dict[tuple[str, str], dict[Served, Life]]:
    """Return the lifetimes of all ownerships, by ring and key."""
    sessions = session_lives(history)
    found: dict[tuple[str, str], dict[Served, Life]] = defaultdict(dict)
    for item in history.of("ring.lookup"):
        if not item.ok or item.answer.get("state") != "settled":
            continue
        session, token = int(item.answer["session"]), int(item.answer["token"])
        if session not in sessions:
            continue
        lives = found[str(item.arguments["ring"]), str(item.arguments["key"])]
        life = lives.get((session, token))
        if life is None:
            life = lives[session, token] = Life(f"session {session}", parent=sessions[session])
        life.alive.append(item)
    for item in history.of("ring.ack", "session.close"):
        for (ring, _), lives in found.items():
            for (session, token), life in lives.items():
                if session == session_of(item) and _ends(item, ring, token):
                    life.enders.append(item)
    return found


def _together(lives: dict[Served, Life]) -> Iterator[tuple[Life, Life]]:
    """Yield pairs of ownerships of different sessions that certainly overlapped."""
    longest: dict[int, Life] = {}
    for (session, _), life in sorted(lives.items(), key=lambda item: item[1].first()):
        for other, before in longest.items():
            if other != session and life.first() < min(before.last(), life.last()):
                yield before, life
        if session not in longest or life.last() > longest[session].last():
            longest[session] = life


def _ends(item: Operation, ring: str, token: int) -> bool:
    """Return whether the operation may end an ownership that began at version `token`."""
    if not item.sent or item.kind == "session.close":
        return item.sent
    return item.arguments["ring"] == ring and int(item.arguments["version"]) > token


def _operations(*lives: Life) -> tuple[Operation, ...]:
    return shown(*(item for life in lives for item in life.witness()))
