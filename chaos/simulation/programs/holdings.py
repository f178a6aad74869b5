"""Comparison of what programs hold and wait for with the cluster's grants and queues."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple, Protocol

from chaos.simulation.judges.base import CLIENT_HOLDERS, CLIENT_LEFTOVERS

if TYPE_CHECKING:
    from chaos.simulation.programs.committed import Committed
    from raftcoord.commands import Meta


class Program(Protocol):
    """A program that takes locks; see the class of this name in `program`."""

    name: str
    ttl: float

    @property
    def now(self) -> float: ...

    def note(self, text: str) -> None: ...

    def fail(self, judge: str, text: str) -> None: ...

    def is_overdue(self, since: float) -> bool: ...

    def judge_loss(self, what: str) -> None: ...


class Grant(Protocol):
    """What a program relies on; see `AsyncGrant`."""

    @property
    def name(self) -> str: ...

    @property
    def tokens(self) -> dict[str, int]: ...

    def remaining(self) -> float: ...


class _Held(NamedTuple):
    program: Program
    grant: Grant


class Holdings:
    """The grants and waits of all programs. Their requests carry `meta={"program": name}`."""

    def __init__(self, committed: Committed) -> None:
        self._wanted: dict[Program, tuple[str, ...]] = {}
        self._committed = committed
        self._programs: dict[str, Program] = {}
        self._held: dict[int, _Held] = {}  # by token
        self._wrong_since: dict[tuple[Program, str], float] = {}
        committed.listeners.append(self._check_leases)

    def want(self, program: Program, *names: str) -> None:
        """Record that a program waits for the locks with these names in the cluster."""
        self._programs[program.name], self._wanted[program] = program, names

    @contextmanager
    def holding(self, program: Program, grant: Grant) -> Iterator[None]:
        """Record that a program relies on a grant in the block, and judge the grant's loss."""
        tokens = list(grant.tokens.values())
        program.note(f"holds {grant.tokens}")
        if not grant.remaining():
            program.fail(
                CLIENT_HOLDERS, f"begins its block although {grant.name} is known to be lost"
            )
        self._wanted.pop(program, None)
        self._held |= dict.fromkeys(tokens, _Held(program, grant))
        self._check_leases()
        try:
            yield
        finally:
            if not grant.remaining() and self._committed.forced_at.keys().isdisjoint(tokens):
                program.judge_loss(grant.name)
            for token in tokens:
                self._held.pop(token, None)

    def _check_leases(self) -> None:
        """Check that the cluster keeps each grant for as long as its client counts on it."""
        for token, (program, grant) in self._held.items():
            if token in self._committed.grants or not (left := grant.remaining()):
                continue
            forced_at = self._committed.forced_at.get(token)
            if forced_at is None or program.now > forced_at + program.ttl:
                text = f"counts on {grant.name} for another {left:.3f} s"
                program.fail(
                    CLIENT_HOLDERS, f"{text}, but its token {token} has ended in the cluster"
                )

    def differences(self) -> Iterator[tuple[Program, str]]:
        """Describe where the cluster and the programs disagree, as they do during each request."""
        busy = set()
        for token, grant in self._committed.grants.items():
            busy.add(grant.name)
            if token not in self._held and (program := self._sender(grant.meta)):
                yield program, f"does not use {grant.name!r} ({token})"
        for waiter in self._committed.waiters:
            busy.add(waiter.name)
            program = self._sender(waiter.meta)
            if program and waiter.name not in self._wanted.get(program, ()):
                yield program, f"has a place in the queue of {waiter.name!r}, but does not wait"
        for program, names in self._wanted.items():
            if busy.isdisjoint(names):
                yield program, f"waits for {names!r}, which is free"

    def _sender(self, meta: Meta | None) -> Program | None:
        """Return the program that a request names. A campaign wraps its `meta`."""
        return self._programs[meta.get("meta", meta)["program"]] if meta else None

    def check(self) -> None:
        """Fail if a difference has lasted although the client could reach a majority."""
        self._wrong_since = {
            (program, text): self._wrong_since.get((program, text), program.now)
            for program, text in self.differences()
        }
        for (program, text), since in self._wrong_since.items():
            if program.is_overdue(since):
                program.fail(CLIENT_LEFTOVERS, f"{text} since {since:.3f}")

    def forget(self, program: Program) -> None:
        """Record that a program's call has ended. Its next wait is a new one."""
        self._wanted.pop(program, None)
        for key in [key for key in self._wrong_since if key[0] is program and "is free" in key[1]]:
            del self._wrong_since[key]
