"""Translates lock operations to steps of `lock_model`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.common.lifetimes import session_ends
from chaos.checkers.common.responses import (
    Holder,
    check_result,
    lock_states,
    may_have_held,
    session_of,
    token_of,
)
from chaos.checkers.linear import lock_model as model
from chaos.checkers.linear.lock_model import SIMPLE, Lease, Lock, States
from chaos.checkers.linear.steps import Model, Step
from chaos.history import FOREVER, History, Operation

Transition = Callable[[Lock], States]
_KEYED = {"keyed.acquire": "lock.acquire", "keyed.release": "lock.release"}


def objects_of(history: History) -> Iterator[tuple[str, Model[Lock], list[Step[Lock]]]]:
    """Yield the name, model and steps of each lock."""
    operations = list(_without_keys(history))
    converter = _Converter(history, operations)
    found: dict[str, list[Step[Lock]]] = defaultdict(list)
    lists: list[Operation] = []
    for item in operations:
        read = _CONVERTERS.get(item.kind)
        if read is not None and item.outcome != "never-sent":
            name = str(item.arguments["key" if item.kind.startswith("simple.") else "name"])
            step = read(converter, name, item)
            if step is not None:
                found[name].append(step)
        elif item.kind == "locks.list" and item.ok:
            lists.append(item)
    for item in lists:
        states = dict(lock_states(item))
        for name in {*found, *states}:
            if name in states:
                found[name].append(converter.shown(item, states[name]))
            elif _is_complete(item):
                found[name].append(converter.shown(item, []))
    for name, steps in found.items():
        yield f"lock {name}", model.MODEL, steps


def _without_keys(history: History) -> Iterator[Operation]:
    """Yield the operations, with keyed lock requests as plain ones."""
    keys: dict[str, list[Operation]] = defaultdict(list)
    for item in history.operations:
        if item.kind not in _KEYED:
            yield item
        elif item.outcome != "never-sent":
            keys[item.arguments["idempotency_key"]].append(replace(item, kind=_KEYED[item.kind]))
    for attempts in keys.values():
        yield from _plain_requests(attempts)


def _plain_requests(attempts: list[Operation]) -> list[Operation]:
    """Return the plain requests that are equivalent to the attempts with one key.

    A success may replay the result of any earlier attempt, so it begins with the first one. Later
    attempts have no effect; `idempotency` checks their responses. A rejection is never replayed.
    """
    success = next((item for item in attempts if item.ok), None)
    if success is None:
        return attempts
    # A release runs once. An acquire runs again if a node released an undelivered grant.
    earlier = attempts[: attempts.index(success)] if success.kind == "lock.acquire" else []
    return [*earlier, replace(success, begin=attempts[0].begin)]


def _is_complete(item: Operation) -> bool:
    """Return whether a listing is complete, so that unlisted locks are free."""
    requested, answer = item.arguments, item.answer
    from_first = not requested.get("after") and not requested.get("prefix")
    return from_first and "next" in answer and answer["next"] is None


class _Converter:
    """Converter from operations to steps; an operation that reveals nothing gives None."""

    def __init__(self, history: History, operations: list[Operation]) -> None:
        self._clocks = clocks_of(history)
        self._sessions = session_ends(history)
        self._waiting: dict[str, list[Operation]] = defaultdict(list)
        self._unacked: dict[tuple[str, str, int | None], int] = {}
        for item in (item for item in operations if item.kind == "lock.acquire"):
            name = str(item.arguments["name"])
            if item.arguments.get("wait") and item.outcome != "never-sent":
                self._waiting[name].append(item)
            if not item.ok and may_have_held(item):
                holder = (name, str(item.arguments["owner"]), session_of(item))
                self._unacked.setdefault(holder, item.begin)

    def acquire(self, name: str, item: Operation) -> Step[Lock] | None:
        owner, session, token = str(item.arguments["owner"]), session_of(item), token_of(item)
        if not item.ok and may_have_held(item):
            return _maybe_granted(item, owner, session)
        if not item.ok:
            return self._refused(name, item, Holder(owner, session, None))
        if token is None:
            return None
        ttl = self._own_lease(name, owner, session, item)
        until = self._sessions.earliest(session)
        if ttl is not None:
            until = min(until, self._clocks.earliest_expiry(item.begin, ttl))
        transition: Transition = partial(model.granted, owner, session, token, until, ttl)
        return Step(item, self._alive(item, session, transition), limit=token)

    def _own_lease(
        self, name: str, owner: str, session: int | None, item: Operation
    ) -> float | None:
        """Return the seconds of the grant's own lease.

        A request that joins the queue entry of an unacknowledged request inherits that request's
        lease.
        """
        requested, shown = item.arguments.get("ttl"), item.answer.get("expires_in")
        joined = self._unacked.get((name, owner, session), FOREVER) <= item.end
        known = [] if requested is None else [float(requested)]
        if shown is not None and (known or joined):
            known.append(float(shown))
        return min(known, default=None)

    def _refused(self, name: str, item: Operation, own: Holder) -> Step[Lock] | None:
        states = lock_states(item)
        if item.slug == "already-held" and states:
            (holder,) = states[0][1]
            same = (holder.owner, holder.session) == (own.owner, own.session)
            return self.shown(item, [holder]) if same else Step(item, model.never)
        if item.slug == "lock-held" and states:
            holders = states[0][1]
            if any(
                (holder.owner, holder.session) == (own.owner, own.session) for holder in holders
            ):
                return Step(item, model.never)
            if holders or not item.arguments.get("wait"):
                # A free lock may only be refused in favour of a waiter.
                free = not holders and not self._others_wait(name, item)
                return Step(item, model.never) if free else self.shown(item, holders)
        return self._session_gone(item, own.session)

    def _others_wait(self, name: str, item: Operation) -> bool:
        return any(
            other is not item and other.begin <= item.end and item.begin <= _waits_until(other)
            for other in self._waiting[name]
        )

    def _session_gone(self, item: Operation, session: int | None) -> Step[Lock] | None:
        if item.slug != "session-gone" or session is None:
            return None
        return Step(item, partial(model.session_gone, session))

    def release(self, name: str, item: Operation) -> Step[Lock] | None:
        holder = str(item.arguments["owner"]), session_of(item), int(item.arguments["token"])
        transition: Transition = partial(model.released, *holder)
        return self._of_holder(item, holder, transition, transition)

    def refresh(self, name: str, item: Operation) -> Step[Lock] | None:
        owner, session = str(item.arguments["owner"]), session_of(item)
        token, ttl, left = int(item.arguments["token"]), item.arguments.get("ttl"), None
        if item.ok:
            left = item.answer.get("expires_in")
        ends = self._sessions.earliest(session)
        lease = Lease(self._clocks, item.begin, ttl, left, ends)
        holder = owner, session, token
        unacked: Transition = partial(model.may_be_refreshed, *holder, lease)
        return self._of_holder(item, holder, partial(model.refreshed, *holder, lease), unacked)

    def _of_holder(
        self,
        item: Operation,
        holder: tuple[str, int | None, int],
        transition: Transition,
        unacked: Transition,
    ) -> Step[Lock] | None:
        owner, session, token = holder
        if item.outcome == "unknown":
            return Step(item, unacked, optional=True, limit=token)
        if item.ok:
            return Step(item, self._alive(item, session, transition), limit=token)
        if item.slug == "not-holder":
            return Step(item, partial(model.not_holder, owner, session, token))
        return self._session_gone(item, session)

    def check(self, name: str, item: Operation) -> Step[Lock] | None:
        token, says = int(item.arguments["token"]), check_result(item)
        if says is None:
            return None
        if not says:
            return Step(item, partial(model.not_held, token), read=True)
        holder = item.answer.get("holder")
        if not isinstance(holder, dict):

            def held(lock: Lock) -> States:
                return self._alive(item, lock.session, partial(model.held, token))(lock)

            return Step(item, held, read=not item.arguments.get("write"), limit=token)
        session = holder.get("session")
        return self.shown(item, [Holder(str(holder.get("owner")), session, token)])

    def read(self, name: str, item: Operation) -> Step[Lock] | None:
        states = lock_states(item)
        return self.shown(item, states[0][1]) if states else None

    def shown(self, item: Operation, holders: list[Holder]) -> Step[Lock]:
        """Convert a response that reports these holders."""
        read = item.ok
        if not holders:
            return Step(item, model.shown_free, read=read)
        if len(holders) > 1:
            return Step(item, model.never, read=read)
        holder = holders[0]
        limit = FOREVER if holder.token is None else holder.token
        transition = self._alive(item, holder.session, partial(model.shown, holder))
        return Step(item, transition, read=read, limit=limit)

    def _alive(self, item: Operation, session: int | None, transition: Transition) -> Transition:
        """Return the transition, or an impossible one if the session had already ended."""
        return model.never if self._sessions.gone(session) < item.begin else transition

    def simple_lock(self, name: str, item: Operation) -> Step[Lock] | None:
        owner, token = SIMPLE + str(item.arguments["value"]), token_of(item)
        ttl = float(item.arguments["expire"])
        if item.outcome == "unknown":
            return _maybe_granted(item, owner, None)
        if not item.ok:
            return self._refused(name, item, Holder("", None, None))
        if token is None:
            return None
        until = self._clocks.earliest_expiry(item.begin, ttl)
        return Step(item, partial(model.granted, owner, None, token, until, ttl), limit=token)

    def simple_unlock(self, name: str, item: Operation) -> Step[Lock] | None:
        transition: Transition = partial(model.unlocked, SIMPLE + str(item.arguments["value"]))
        if item.outcome == "unknown":
            return Step(item, transition, optional=True)
        if item.ok:
            return Step(item, transition)
        if item.slug == "not-holder":
            return Step(item, partial(model.not_unlocked, SIMPLE + str(item.arguments["value"])))
        return None


def _maybe_granted(item: Operation, owner: str, session: int | None) -> Step[Lock]:
    transition: Transition = partial(model.may_be_granted, owner, session)
    return Step(item, transition, optional=True, equivalence=(owner, session))


def _waits_until(item: Operation) -> int:
    return FOREVER if item.outcome == "unknown" else item.end


_CONVERTERS: dict[str, Callable[[_Converter, str, Operation], Step[Lock] | None]] = {
    "lock.acquire": _Converter.acquire,
    "lock.release": _Converter.release,
    "lock.refresh": _Converter.refresh,
    "lock.check": _Converter.check,
    "lock.read": _Converter.read,
    "simple.lock": _Converter.simple_lock,
    "simple.unlock": _Converter.simple_unlock,
}
