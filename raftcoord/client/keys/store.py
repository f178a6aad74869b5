"""Reads and writes of keys. `Keys` documents the arguments.

Every write is a commit with an idempotency key, so a retry never executes it twice. The methods
that take a value are plain functions that return a coroutine. They copy the value in the caller's
thread, because a large one would delay the renewal of leases in the background thread.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Iterable, Mapping
from copy import deepcopy
from typing import Any, Final
from urllib.parse import quote

from raftcoord.client.guards import Guards, parse_guards
from raftcoord.client.keys.ephemeral import EphemeralKeys, Notify
from raftcoord.client.keys.values import (
    MAX_NUMBER,
    KeyEntry,
    KeyList,
    entry_of,
    parse_integer,
    parse_key,
    ttl_field,
    value_field,
)
from raftcoord.client.options import TTL, Duration, parse_ttl
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.retries import Backoff
from raftcoord.client.transport.window import Traffic
from raftcoord.errors import Malformed, PreconditionFailed, RevisionForgotten, UnknownKey
from raftcoord.shared import arguments

PAGE_SIZE = 1_000
DELETED_AT_ONCE = 4_096
"""Most keys that one commit may change."""
MAX_CONFLICT_DELAY: Final = 0.2
"""Most seconds between two attempts of `update`. With longer pauses, busy writers starve it."""
NO_DEFAULT: Final[Any] = ...
"""Default of `update` that makes a missing key an error. None is a valid value."""

Fields = dict[str, Any]


async def list_at(connection: ClusterConnection, prefix: str, version: int = 0) -> KeyList:
    """Return the keys with a prefix as they were at a version; 0 for the current one.

    Raises:
        RevisionForgotten: the version left the history before the last page was read.
    """
    entries = KeyList()
    entries.version = await read_pages(
        connection, prefix, version, lambda page: entries.extend(map(entry_of, page))
    )
    return entries


async def read_pages(
    connection: ClusterConnection,
    prefix: str,
    version: int,
    on_page: Callable[[list[Fields]], None],
) -> int:
    """Pass the keys of each page to a function, and return their version. See `list_at`."""
    target = f"/v1/keys?prefix={quote(prefix, safe='')}&limit={PAGE_SIZE}"
    position = f"&version={version}" if version else ""
    while True:
        page = (await connection.request("GET", target + position)).value
        on_page(page["keys"])
        if page["next"] is None:
            return int(page["version"])
        position = f"&version={page['version']}&after={quote(page['next'], safe='')}"


class KeyStore:
    """The cluster's keys, as seen from the event loop of one connection."""

    def __init__(self, connection: ClusterConnection, ephemeral: EphemeralKeys) -> None:
        self.connection = connection
        self._ephemeral = ephemeral

    async def entry(self, key: str) -> KeyEntry | None:
        """Return a key's entry, or None if it does not exist."""
        target = f"/v1/keys/{quote(parse_key(key), safe='')}"
        try:
            return entry_of((await self.connection.request("GET", target)).value)
        except UnknownKey:
            return None

    async def entries(self, prefix: str) -> KeyList:
        """Return the keys with a prefix, all at one version."""
        prefix = arguments.name("prefix", prefix)
        until = math.inf
        while True:
            try:
                return await list_at(self.connection, prefix)
            except RevisionForgotten:
                until = min(until, now() + self.connection.retry_timeout)
                if now() >= until:
                    raise

    def put(
        self,
        key: str,
        value: object,
        ttl: Duration | None,
        ephemeral: bool,
        notify: Notify | None,
        guards: Guards,
        if_version: int | None,
    ) -> Coroutine[Any, Any, int]:
        """Create or replace a key, and return its version."""
        operation = _put(key, value)
        conditions = _conditions({} if if_version is None else {key: if_version}, guards)
        if not ephemeral:
            if notify is not None:
                text = "on_lost needs ephemeral=True: only such a key can be lost with its session"
                raise Malformed(text, field="on_lost", allowed="None")
            return self._write([operation | ttl_field(ttl)], conditions)

        async def write(session: int) -> int:
            reply = await self.send([operation | {"session": session}], conditions, traffic=None)
            return int(reply["version"])

        async def put_in_session(session_ttl: float) -> int:
            async with self.connection.admission("ordinary"):
                return await self._ephemeral.put(operation["key"], session_ttl, write, notify)

        return put_in_session(parse_ttl(TTL if ttl is None else ttl))

    async def add(self, key: str, amount: int, ttl: Duration | None, guards: Guards) -> int:
        """Add to a counter, and return its new value."""
        reply = await self.send([_add(key, amount) | ttl_field(ttl)], _conditions({}, guards))
        return int(reply["results"][0]["value"])

    async def delete(self, key: str, guards: Guards, if_version: int | None) -> bool:
        """Delete a key, and return whether it existed."""
        key = parse_key(key)
        conditions = _conditions({} if if_version is None else {key: if_version}, guards)
        reply = await self.send([{"op": "delete", "key": key}], conditions)
        self._ephemeral.forget(key, reply["version"])
        return bool(reply["results"][0]["deleted"])

    async def delete_prefix(self, prefix: str, guards: Guards) -> int:
        """Delete the keys with a prefix, in as many commits as needed. Return their number."""
        prefix, conditions = arguments.name("prefix", prefix), _conditions({}, guards)
        operation = {"op": "delete_prefix", "prefix": prefix, "limit": DELETED_AT_ONCE}
        count = 0
        while True:
            reply = await self.send([operation], conditions)
            count += int(reply["results"][0]["deleted"])
            if not reply["more"]:
                self._ephemeral.forget_prefix(prefix, reply["version"])
                return count

    def commit(
        self,
        put: Mapping[str, object] | None,
        add: Mapping[str, int] | None,
        delete: Iterable[str] | str,
        if_versions: Mapping[str, int] | None,
        guards: Guards,
    ) -> Coroutine[Any, Any, int]:
        """Change several keys at once, and return the version after the commit."""
        deleted = [delete] if isinstance(delete, str) else delete or ()
        operations = [
            *({"op": "delete", "key": parse_key(key)} for key in deleted),
            *(_put(key, value) for key, value in _mapping("put", put).items()),
            *(_add(key, amount) for key, amount in _mapping("add", add).items()),
        ]
        if not operations:
            text = "the commit changes nothing: pass at least one key in put, add or delete"
            raise Malformed(text, field="operations", allowed="1 to 128")
        return self._write(operations, _conditions(_mapping("if_versions", if_versions), guards))

    async def _write(self, operations: list[Fields], conditions: Fields) -> int:
        """Send a commit without ephemeral puts, and return the version."""
        version = int((await self.send(operations, conditions))["version"])
        for operation in operations:
            if operation["op"] != "add":  # a counter keeps its session
                self._ephemeral.forget(operation["key"], version)
        return version

    async def send(
        self, operations: list[Fields], conditions: Fields, traffic: Traffic | None = "ordinary"
    ) -> Any:
        """Send a commit, and return the response's body."""
        body = {"operations": operations, **conditions}
        response = await self.connection.request(
            "POST", "/v1/keys:commit", body, key=True, traffic=traffic
        )
        return response.value


class Update:
    """A compare-and-swap with retries. The caller runs its function between `read` and `write`."""

    def __init__(self, store: KeyStore, key: str, default: object, guards: Guards) -> None:
        self._store = store
        self._key = parse_key(key)
        self._default = default
        self._guards = parse_guards(guards, terms=True)  # once: they may be an iterator
        self._version = 0
        self._backoff = Backoff(MAX_CONFLICT_DELAY)
        self._until = math.inf

    async def read(self) -> Any:
        """Return the current value or the default. Raises UnknownKey."""
        entry = await self._store.entry(self._key)
        self._version = 0 if entry is None else entry.version
        if entry is not None:
            return entry.value
        if self._default is NO_DEFAULT:
            text = f"key {self._key} does not exist; pass default= to create it"
            raise UnknownKey(text, key=self._key)
        return deepcopy(self._default)  # the function may change it, and may run again

    def write(self, value: object) -> Coroutine[Any, Any, bool]:
        """Write the new value. Return False, after a delay, if the key has changed since `read`.

        Raises:
            PreconditionFailed: all attempts within the retry timeout have met a conflict.
        """
        return self._swap(_put(self._key, value) | {"keep_lifetime": self._version > 0})

    async def _swap(self, operation: Fields) -> bool:
        conditions = _conditions({self._key: self._version}, self._guards)
        try:
            await self._store.send([operation], conditions)
        except PreconditionFailed as error:
            seconds = self._store.connection.retry_timeout
            if now() >= self._until:
                text = (
                    f"key {self._key} changed during every attempt to update it for {seconds:g} s;"
                    " nothing was written. Let its writers take turns under a lock"
                )
                raise PreconditionFailed(text, **error.fields) from None
            self._until = min(self._until, now() + seconds)
            await self._backoff.sleep(self._until)
            return False
        return True


def _put(key: str, value: object) -> Fields:
    return {"op": "put", "key": parse_key(key), **value_field(value)}


def _add(key: str, amount: int) -> Fields:
    amount = parse_integer("amount", amount, -MAX_NUMBER)
    return {"op": "add", "key": parse_key(key), "amount": amount}


def _conditions(versions: Mapping[str, int], guards: Guards) -> Fields:
    """Return the fields `conditions` and `guards` of a commit."""
    conditions = [
        {"key": parse_key(key), "version": parse_integer("if_version", version)}
        for key, version in versions.items()
    ]
    return {"conditions": conditions, "guards": parse_guards(guards, terms=True)}


def _mapping(option: str, given: object) -> Mapping[str, Any]:
    if given is not None and not isinstance(given, Mapping):
        text = f"{option} must be a dict by key, not {type(given).__name__}"
        raise arguments.WrongType(text, field=option, allowed="a dict")
    return given or {}
