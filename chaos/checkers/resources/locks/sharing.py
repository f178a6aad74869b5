"""Checker for shared locks and semaphores: concurrent grants never exceed the capacity.

A grant takes the requested permits of a semaphore, one permit of a shared lock, or all permits if
exclusive. Its lifetime is derived from acquires, releases and reads.

These locks are not in the model of `model`: with many holders, its search would have to try every
subset of the grants that may have expired or were never acknowledged.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from chaos.checkers.common.clocks import Clocks, clocks_of
from chaos.checkers.common.lifetimes import Lifetime
from chaos.checkers.common.order import Observation, check_increasing
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

ALL = 10**9
"""Capacity of a lock that is not a semaphore."""


@dataclass(slots=True)
class _Lock:
    """Operations on one lock.

    Args:
        lifetimes: lifetime of each token.
        permits: permits taken by each acknowledged token.
        tokens: observations of tokens.
        reads: reads with the tokens that they reported.
    """

    name: str
    clocks: Clocks
    limit: int = ALL
    lifetimes: dict[int, Lifetime] = field(default_factory=dict)
    permits: dict[int, int] = field(default_factory=dict)
    tokens: list[Observation] = field(default_factory=list)
    reads: list[tuple[Operation, set[int]]] = field(default_factory=list)

    def lifetime(self, token: int) -> Lifetime:
        """Return the lifetime of a grant, creating it if needed."""
        if token not in self.lifetimes:
            self.lifetimes[token] = Lifetime(f"lock {self.name}, token {token}", clocks=self.clocks)
        return self.lifetimes[token]


def check(history: History) -> Iterator[Violation]:
    locks: dict[str, _Lock] = {}
    clocks = clocks_of(history)

    def of(name: str) -> _Lock:
        return locks.setdefault(name, _Lock(name, clocks))

    for item in history.of("sharing.acquire", "sharing.acquire-all"):
        for name in item.arguments.get("names", (item.arguments.get("name"),)):
            _acquire(of(name), item)
    for item in history.of("sharing.release"):
        _release(of(item.arguments["name"]), item, int(item.arguments["token"]))
    for item in history.of("sharing.release-all"):
        for name, token in item.arguments["tokens"].items():
            _release(of(name), item, token)
    for item in history.of("sharing.read"):
        _read(of(item.arguments["name"]), item)
    for item in history.of("sharing.force"):
        _force(of(item.arguments["name"]), item)
    for lock in locks.values():
        yield from _fits(lock)
        yield from check_increasing("token", lock.tokens, f"lock {lock.name}")
        yield from _not_lost(lock)


def _acquire(lock: _Lock, item: Operation) -> None:
    arguments, answer = item.arguments, item.answer
    lock.limit = int(arguments.get("limit", ALL))
    if item.ok:
        token = int(answer["tokens"][lock.name] if "tokens" in answer else answer["token"])
        exclusive = "limit" not in arguments and arguments.get("mode") != "shared"
        lock.permits[token] = ALL if exclusive else int(arguments.get("permits", 1))
        lock.lifetime(token).alive.append(item)
        lock.lifetime(token).leases.append((item, float(answer["expires_in"])))
        if "count" not in answer:  # a reentrant acquire returns the same token
            lock.tokens.append(Observation(item, token, created=True))


def _release(lock: _Lock, item: Operation, token: int) -> None:
    lifetime = lock.lifetime(token)
    if item.may_have_run and "count" not in item.answer:
        lifetime.enders.append(item)
    if item.ok:
        lifetime.alive.append(item)


def _read(lock: _Lock, item: Operation) -> None:
    if item.ok:
        tokens = {int(holder["token"]) for holder in item.answer["holders"]}
        lock.reads.append((item, tokens))
        for token in tokens:
            lock.lifetime(token).alive.append(item)


def _force(lock: _Lock, item: Operation) -> None:
    """Record a forced release; if acknowledged, it ended only the tokens in its response."""
    for token, lifetime in lock.lifetimes.items():
        if item.ok:
            ended = token in item.answer["tokens"]
        else:  # with an unknown outcome it may take effect at any time
            ended = item.may_have_run
        if ended:
            lifetime.enders.append(item)


def _fits(lock: _Lock) -> Iterator[Violation]:
    """Check that the grants certainly held at any one time fit the capacity."""
    moments = []
    for token, permits in lock.permits.items():
        first, last = lock.lifetimes[token].first(), lock.lifetimes[token].last()
        if first < last:
            moments += [(first, 1, token, permits), (last, 0, token, -permits)]
    taken, held = 0, dict[int, None]()
    for _, begins, token, permits in sorted(moments):
        taken += permits
        if not begins:
            del held[token]
            continue
        held[token] = None
        if taken > lock.limit:
            names = ", ".join(map(str, held))
            text = f"lock {lock.name} was held beyond its capacity: tokens {names}"
            seen = [lock.lifetimes[one].witness()[0] for one in held]
            yield Violation("capacity exceeded", text, evidence(*seen))


def _not_lost(lock: _Lock) -> Iterator[Violation]:
    for item, tokens in lock.reads:
        for token in lock.permits:
            lifetime = lock.lifetimes[token]
            if (
                token not in tokens
                and lifetime.first() <= item.begin
                and item.end <= lifetime.last()
            ):
                text = f"{lifetime.name} is missing from a read while it must have been held"
                yield Violation("grant lost", text, evidence(lifetime.witness()[0], item))
