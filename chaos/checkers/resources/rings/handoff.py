"""Checker for ring handoff: at most one owner may serve a key at any time.

Once a lookup reports a key as settled for a session, that session may serve it until it
acknowledges a later version or ends. These ownerships must not overlap, and their tokens must
increase.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from chaos.checkers.common.lifetimes import Lifetime
from chaos.checkers.common.order import Observation, check_increasing
from chaos.checkers.common.responses import session_of
from chaos.checkers.resources.sessions import session_lifetimes
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

Served = tuple[int, int]
"""Session and the token under which it serves a key."""


def check(history: History) -> Iterator[Violation]:
    for (ring, key), lifetimes in _served(history).items():
        name = f"{key} of ring {ring}"
        for first, second in _together(lifetimes):
            text = f"{name} was settled for {second.name} while {first.name} may have served it"
            yield Violation("two owners of a key", text, _operations(first, second))
        seen = [
            Observation(item, token)
            for (_, token), lifetime in lifetimes.items()
            for item in lifetime.alive
        ]
        yield from check_increasing("ownership token", seen, name)
        owners: dict[int, Lifetime] = {}
        for (_, token), lifetime in lifetimes.items():
            other = owners.setdefault(token, lifetime)
            if other is not lifetime:
                text = f"{name} has token {token} for {other.name} and for {lifetime.name}"
                yield Violation("ownership token repeated", text, _operations(other, lifetime))


def _served(history: History) -> dict[tuple[str, str], dict[Served, Lifetime]]:
    """Return the lifetimes of all ownerships, by ring and key."""
    sessions = session_lifetimes(history)
    found: dict[tuple[str, str], dict[Served, Lifetime]] = defaultdict(dict)
    for item in history.of("ring.lookup"):
        if not item.ok or item.answer.get("state") != "settled":
            continue
        session, token = int(item.answer["session"]), int(item.answer["token"])
        if session not in sessions:
            continue
        lifetimes = found[str(item.arguments["ring"]), str(item.arguments["key"])]
        lifetime = lifetimes.get((session, token))
        if lifetime is None:
            lifetime = lifetimes[session, token] = Lifetime(
                f"session {session}", parent=sessions[session]
            )
        lifetime.alive.append(item)
    for item in history.of("ring.ack", "session.close"):
        for (ring, _), lifetimes in found.items():
            for (session, token), lifetime in lifetimes.items():
                if session == session_of(item) and _ends(item, ring, token):
                    lifetime.enders.append(item)
    return found


def _together(lifetimes: dict[Served, Lifetime]) -> Iterator[tuple[Lifetime, Lifetime]]:
    """Yield pairs of ownerships of different sessions that certainly overlapped."""
    longest: dict[int, Lifetime] = {}
    for (session, _), lifetime in sorted(lifetimes.items(), key=lambda item: item[1].first()):
        for other, before in longest.items():
            if other != session and lifetime.first() < min(before.last(), lifetime.last()):
                yield before, lifetime
        if session not in longest or lifetime.last() > longest[session].last():
            longest[session] = lifetime


def _ends(item: Operation, ring: str, token: int) -> bool:
    """Return whether the operation may end an ownership that began at version `token`."""
    if not item.may_have_run or item.kind == "session.close":
        return item.may_have_run
    return item.arguments["ring"] == ring and int(item.arguments["version"]) > token


def _operations(*lifetimes: Lifetime) -> tuple[Operation, ...]:
    return evidence(*(item for lifetime in lifetimes for item in lifetime.witness()))
