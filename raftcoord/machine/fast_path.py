"""Fast path of the state machine: consecutive plain acquires, refreshes or releases of a batch.

A command is plain if it succeeds, its lock is exclusive and has no waiters, and it uses no option
beyond a session and a TTL. `execution` applies all other commands by the general rules in `locks`.

This file repeats those rules without function calls. It must change the same records in the same
order and produce the same replies and events; `tests/machine/test_fast_path.py` compares the two.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import heappush
from typing import Any, Final

import msgspec
from msgspec import Raw

from raftcoord.commands import (
    AcquireLock,
    Envelope,
    Granted,
    Part,
    Refreshed,
    RefreshLock,
    Released,
    ReleaseLock,
    Reply,
    bounds,
)
from raftcoord.errors import RaftcoordError
from raftcoord.machine.access.access import Access
from raftcoord.machine.events import Event, LockGranted, LockReleased, RequestId
from raftcoord.machine.locks.grants import Grant
from raftcoord.machine.locks.locks import Locks
from raftcoord.machine.locks.options import PLAIN, WHOLE
from raftcoord.machine.locks.queue import Holder, Lock
from raftcoord.machine.requests.dedup import RequestDedup
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import MISSING, Store

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Grant).decode
_new: Final = tuple.__new__  # the constructor of a NamedTuple is a Python function


class Run(msgspec.Struct):
    """Result of consecutive plain commands.

    Args:
        replies: one for each command.
        ends: for each command, the number of the entry's events after it.
    """

    replies: list[Reply]
    ends: Sequence[int]


class FastPath:
    """Executor of plain lock commands."""

    def __init__(
        self,
        store: Store,
        deadlines: Deadlines,
        access: Access,
        dedup: RequestDedup,
        sessions: Sessions,
        locks: Locks,
    ) -> None:
        self._store = store
        self._deadlines = deadlines
        self._access = access
        self._dedup = dedup
        self._sessions = sessions
        self._locks = locks
        self._handlers: dict[type, Callable[[Envelope, Iterable[Any]], list[Reply]]] = {
            AcquireLock: self._acquire,
            RefreshLock: self._refresh,
            ReleaseLock: self._release,
        }

    def apply(self, batch: Envelope, low: int, parts: Sequence[Part]) -> Run | None:
        """Apply the first of these commands for as long as they are plain and of one type.

        Args:
            batch: the entry that they belong to.
            low: lowest request number of its gateway that may still be executed.

        Returns:
            None, with the state unchanged, if the first command is not plain or a bug occurred.
        """
        kind = type(parts[0].command)
        handler = self._handlers.get(kind)
        if handler is None:
            return None
        store = self._store
        savepoint, before = store.savepoint(), len(store.events)
        try:
            replies = handler(batch, self._admitted(batch.gateway, low, parts))
            store.add_to_digest()
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - the general path takes over, and reports its own bugs
            store.rollback(savepoint)
            return None
        if not replies:
            return None
        if kind is RefreshLock:  # which has no event; the others have one each
            return Run(replies, [before] * len(replies))
        return Run(replies, range(before + 1, len(store.events) + 1))

    def _admitted(self, gateway: str, low: int, parts: Sequence[Part]) -> Iterator[Part]:
        """Yield commands up to the first that is of another type, a retry, or not permitted."""
        kind, stored = type(parts[0].command), self._dedup.replies.rows
        access = self._access if self._access.begun else None
        for part in parts:
            if (
                type(part.command) is not kind
                or part.key is not None
                or part.seq < low
                or (gateway, part.seq) in stored
            ):
                return
            if access is not None:
                try:
                    access.check(part.command, part.identity, part.credential)
                except RaftcoordError:
                    return
            yield part

    def _acquire(self, batch: Envelope, parts: Iterable[Any]) -> list[Reply]:  # noqa: PLR0915
        store, grants, table = self._store, self._locks.grants, self._locks.table
        undo_log, changes, events, reordered = (
            store.undo_log,
            store.changes,
            store.events,
            store.reordered,
        )
        counters, now, held = store.counters, store.time, grants.held
        locks: dict[str, Any] = table.rows
        by_token: dict[int, Any] = grants.table.rows
        sessions, holdings = self._sessions.table.rows, self._sessions.holdings
        deadlines = self._deadlines
        armed, heap = deadlines.armed, deadlines.heap
        replies: list[Reply] = []
        if "token" not in counters or "sequence" not in counters:
            return replies  # the first lock of a cluster
        for part in parts:
            command: AcquireLock = part.command
            name, owner, session, ttl = command.name, command.owner, command.session, command.ttl
            former = locks.get(name, MISSING)
            if (
                (former is not MISSING and former is not None)
                or name < " "
                or command.mode != "exclusive"
                or command.limit is not None
                or command.permits is not None
                or command.delay
                or command.hold_at_least
                or command.max_hold
                or (ttl is not None and not 0 < ttl <= bounds.LOCK_TTL)
            ):
                break
            if session is not None:
                life = sessions.get(session)
                if life is None or life.expires <= now or len(holdings[session]) >= bounds.HOLDINGS:
                    break
                left = life.expires - now if ttl is None else min(ttl, life.expires - now)
                holder = Holder(session, "", owner)
            elif ttl is not None:
                left, holder = ttl, Holder(None, part.identity, owner)
            else:
                break
            expires = None if ttl is None else now + ttl
            last_token, others = counters["token"], held.get(holder, MISSING)
            token = last_token + 1
            requests = (RequestId(batch.gateway, batch.boot, part.seq),)
            data = _encode(
                Grant(name, holder, ttl, expires, command.meta, requests, False, PLAIN, now)
            )
            reply = Granted(name, token, owner, session, left)
            lock = Lock(token, 0, 0, 0, WHOLE, WHOLE)

            undo_log += (
                (counters, "token", last_token),
                (by_token, token, MISSING),
                (held, holder, others),
                (locks, name, former),
            )
            counters["token"] = token
            by_token[token] = data
            held[holder] = 1 if others is MISSING or others is None else others + 1
            locks[name] = lock
            changes += (("grants", token, Raw(data)), ("locks", name, lock))
            if expires is not None:
                key, sequence = ("grant", token), counters["sequence"]
                undo_log += ((counters, "sequence", sequence), (armed, key, MISSING))
                sequence = counters["sequence"] = sequence + 1
                entry = armed[key] = (expires, sequence, key)
                heappush(heap, entry)
                deadlines.pushed += 1
            if session is not None:
                undo_log.append((holdings[session], token, MISSING))
                holdings[session][token] = True
            reordered.append((table, name))
            events.append(_new(Event, ("lock.granted", name, LockGranted(requests, reply))))
            replies.append(reply)
        return replies

    def _held(self, parts: Iterable[Any]) -> Iterator[tuple[Any, Grant]]:
        """Yield commands and their grants for as long as the callers hold plain locks."""
        by_token: dict[int, Any] = self._locks.grants.table.rows
        sessions, clock = self._sessions.table.rows, self._store.clock
        for part in parts:
            command: RefreshLock | ReleaseLock = part.command
            data, session = by_token.get(command.token), command.session
            if data is None:
                return
            grant = _decode(data)
            holder = grant.holder
            if (
                grant.name != command.name
                or command.name < " "
                or holder.owner != command.owner
                or holder.session != session
                or (session is None and holder.identity != part.identity)
                or (grant.expires is not None and grant.expires <= clock)
                or grant.terms != PLAIN
                or grant.again
                or grant.simple
            ):
                return
            if session is not None:
                life = sessions.get(session)
                if life is None or life.expires <= clock:
                    return
            yield command, grant

    def _refresh(self, batch: Envelope, parts: Iterable[Any]) -> list[Reply]:
        grants = self._locks.grants
        replies: list[Reply] = []
        for command, grant in self._held(parts):
            ttl = grant.ttl if command.ttl is None else command.ttl
            if ttl is None or not 0 < ttl <= bounds.LOCK_TTL:
                break
            extended = grants.extend(command.token, grant, ttl)
            left = ttl if command.session is None else grants.expires_in(extended)
            replies.append(Refreshed(command.name, command.token, left))
        return replies

    def _release(self, batch: Envelope, parts: Iterable[Any]) -> list[Reply]:
        store, grants, table = self._store, self._locks.grants, self._locks.table
        undo_log, changes, events, reordered = (
            store.undo_log,
            store.changes,
            store.events,
            store.reordered,
        )
        tombstones = store.tombstones
        # A deleted row holds None until the entry is committed: see `store.tables`.
        locks: dict[str, Any] = table.rows
        by_token: dict[int, Any] = grants.table.rows
        held: dict[Holder, Any] = grants.held
        armed: dict[Any, Any] = self._deadlines.armed
        replies: list[Reply] = []
        for command, grant in self._held(parts):
            name, token, holder = command.name, command.token, grant.holder
            lock, count = locks[name], held[holder]
            if lock.head:
                break

            undo_log += (
                (by_token, token, by_token[token]),
                (held, holder, count),
                (locks, name, lock),
            )
            by_token[token] = locks[name] = None
            held[holder] = count - 1 or None
            tombstones += ((by_token, token), (locks, name), (held, holder))
            changes += (("grants", token), ("locks", name))
            if grant.expires is not None:
                key = ("grant", token)
                undo_log.append((armed, key, armed[key]))
                tombstones.append((armed, key))
                armed[key] = None
            if holder.session is not None:
                self._sessions.remove_holding(holder.session, token)
            reordered.append((table, name))
            released = LockReleased(token, holder.session, holder.owner, "released")
            events.append(_new(Event, ("lock.released", name, released)))
            replies.append(Released(name, token))
        return replies
