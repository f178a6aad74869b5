"""Driver for tooz, OpenStack's coordination library.

    coordination.get_coordinator("raftcoord://a:8080,b:8080?timeout=20", b"worker-1")

Use `raftcoord+https://` for TLS. A tooz group is stored as a ring, and tooz's heartbeats keep each
member's session alive. Locks are renewed in the background regardless of heartbeats.

Source: tooz.coordination.CoordinationDriver, tooz.locking.Lock.
"""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import quote, quote_from_bytes, unquote_to_bytes

from tooz import ToozError, coordination, utils

from raftcoord.client import Client
from raftcoord.client.core import Core
from raftcoord.client.extensions import original_core, request, run_in_background
from raftcoord.client.options import MAX_TTL, MIN_TTL
from raftcoord.client.runtime import exits
from raftcoord.contrib.tooz_locks import PREFIX, RaftcoordLock, translate_errors
from raftcoord.errors import (
    AlreadyHeld,
    LockHeld,
    NotHolder,
    RaftcoordError,
    RingInUse,
    SessionGone,
    UnknownRing,
    UnknownSession,
    VersionConflict,
)
from raftcoord.shared import arguments

__all__ = ["RaftcoordDriver", "RaftcoordLock"]
TIMEOUT: Final = 30.0
"""Default of the `timeout` and `lock_timeout` options, in seconds."""
START_STOP_TIMEOUT: Final = 3.0
"""Retry timeout while the coordinator starts or stops, in seconds."""
TLS_OPTIONS: Final = ("ca", "cert", "key")
CLIENT_OPTIONS: Final = (*TLS_OPTIONS, "cluster", "credential", "retry_timeout", "request_timeout")
T = TypeVar("T")


class RaftcoordDriver(coordination.CoordinationDriverCachedRunWatchers):
    """A tooz coordinator backed by a raftcoord cluster.

    Options, in the URL's query or as arguments of `get_coordinator`:

    - `timeout`: seconds without a heartbeat after which a member is removed. Defaults to 30.
    - `lock_timeout`: seconds after which a lock is released if this process dies. Defaults to 30.
    - `retry_timeout`: see `Client`.
    - `request_timeout`: see `Client`. Heartbeats, leaving, standing down and `stop` are exempt.
    - `ca`, `cert`, `key`: see `Client`. Each implies TLS.
    - `cluster`, `credential`: see `Client`.
    - `credential_file`: file that contains the credential, to keep the secret out of the URL. It
      may be replaced while the coordinator runs.

    Without addresses (`raftcoord://`) and options, the driver reads the same environment variables
    as `Client`.
    """

    CHARACTERISTICS = (
        coordination.Characteristics.DISTRIBUTED_ACROSS_THREADS,
        coordination.Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        coordination.Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        coordination.Characteristics.LINEARIZABLE,
    )

    def __init__(self, member_id: bytes, parsed_url: Any, options: dict[str, Any]) -> None:
        with translate_errors():
            member_id = _binary("member_id", member_id)
        super().__init__(member_id, parsed_url, options)
        given = utils.collapse(options)
        # Other unknown options pass, because services send the same ones to every tooz driver.
        if "patience" in given:
            raise ToozError("the option patience is not supported; use retry_timeout")
        with translate_errors():
            self._timeout = _ttl("timeout", given)
            self._lock_timeout = _ttl("lock_timeout", given)
        self._client_options = {
            option: given[option] for option in CLIENT_OPTIONS if option in given
        }
        if given.get("credential_file") is not None:
            self._client_options["credential"] = Path(given["credential_file"])
        self._nodes = parsed_url.netloc or None
        has_tls = parsed_url.scheme.endswith("+https") or any(each in given for each in TLS_OPTIONS)
        if self._nodes is not None and has_tls:
            self._nodes = f"https://{self._nodes}"
        self._client: Client | None = None
        self._session = 0
        self._in_order = asyncio.Lock()
        self._joined: dict[bytes, coordination.Capabilities | None] = {}
        self._to_rejoin: set[bytes] = set()
        self._leading: dict[bytes, int] = {}

    # Lifecycle.

    def _start(self) -> None:
        self._in_order, self._joined, self._to_rejoin = asyncio.Lock(), {}, set()
        with translate_errors():
            self._client = Client(self._nodes, **self._client_options)
            try:
                request(self._client, "GET", "/v1/status", retry_timeout=START_STOP_TIMEOUT)
                run_in_background(self._client, self._open())
            except BaseException:
                self._client.close()
                raise
        exits.add(self)

    def _stop(self) -> None:
        with suppress(RaftcoordError):  # in a forked child there is nothing to end
            self._core.background.run(self._end_session())
        self._running().close()

    def stop_serving(self) -> None:
        """Do nothing: groups have no handoff. See `exits.SessionOwner`."""

    def release_at_exit(self) -> Future[None] | None:
        """Leave all groups when the process ends; see `exits.SessionOwner`."""
        background = self._core.background
        return background.submit(self._end_session()) if background.is_running else None

    async def _end_session(self) -> None:
        with suppress(RaftcoordError):  # otherwise it expires
            await self._request(
                "DELETE",
                f"/v1/sessions/{self._session}",
                key=False,
                traffic=None,
                retry_timeout=START_STOP_TIMEOUT,
            )

    def stop(self) -> None:
        """Stop the coordinator. Closing its session removes the member from all groups at once."""
        # tooz would call `leave_group` for each, which could remove a successor with the same id.
        self._joined_groups: set[bytes] = set()
        super().stop()

    async def _open(self) -> None:
        meta = {"member": _name(self._member_id)}
        body = {"ttl": self._timeout, "meta": meta}
        response = await self._request("POST", "/v1/sessions", body, repeatable=True)
        self._session = response["id"]
        self._leading.clear()

    def heartbeat(self) -> float:
        """Renew the session, or rejoin if it expired. Return the seconds to the next heartbeat."""
        self._submit(self._beat, is_upkeep=True).get()
        return self._timeout * 2 / 3  # tooz waits half of it

    async def _beat(self) -> None:
        try:
            await self._request("POST", f"/v1/sessions/{self._session}/keepalive", repeatable=True)
        except (SessionGone, UnknownSession):
            await self._open()
            self._to_rejoin = set(self._joined)
        for group in list(self._to_rejoin):  # includes groups left over from the last heartbeat
            try:
                await self._join(group, self._joined[group])
            except ToozError:  # the group is gone, or another client uses the member id
                del self._joined[group]
            self._to_rejoin.discard(group)

    # Groups.

    def create_group(self, group_id: bytes) -> coordination.CoordAsyncResult[None]:
        """Create a group. Raises GroupAlreadyExist."""

        async def create() -> None:
            ring = await self._request("PUT", _ring(group_id), {}, key=self._new_key())
            if not ring["changed"]:
                raise coordination.GroupAlreadyExist(group_id)

        return self._submit(create)

    def get_groups(self) -> coordination.CoordAsyncResult[list[bytes]]:
        """Return the ids of all groups."""

        async def get() -> list[bytes]:
            found: list[bytes] = []
            after: str | None = PREFIX
            while after is not None:
                page = await self._request(
                    "GET", f"/v1/rings?limit=1000&after={quote(after, safe='')}"
                )
                names = [ring["name"] for ring in page["rings"] if ring["name"].startswith(PREFIX)]
                found += [unquote_to_bytes(name.removeprefix(PREFIX)) for name in names]
                after = page["next"] if len(names) == len(page["rings"]) else None
            return found

        return self._submit(get)

    def delete_group(self, group_id: bytes) -> coordination.CoordAsyncResult[None]:
        """Delete an empty group. Raises GroupNotCreated, GroupNotEmpty."""

        async def delete() -> None:
            async def empty(ring: dict[str, Any]) -> None:
                if ring["members"]:
                    raise coordination.GroupNotEmpty(group_id)
                await self._request("DELETE", _ring(group_id), version=ring["version"])

            await self._change(group_id, empty)

        return self._submit(delete)

    def join_group(
        self, group_id: bytes, capabilities: coordination.Capabilities | None = None
    ) -> coordination.CoordAsyncResult[None]:
        """Join a group. Raises GroupNotCreated, MemberAlreadyExist."""
        return self._submit(lambda: self._join(group_id, capabilities))

    async def _join(self, group_id: bytes, capabilities: coordination.Capabilities | None) -> None:
        async def join(ring: dict[str, Any]) -> None:
            if _name(self._member_id) in _members(ring):
                raise coordination.MemberAlreadyExist(group_id, self._member_id)
            await self._put(group_id, capabilities, ring["version"])

        await self._change(group_id, join)
        self._joined[group_id] = capabilities
        self._joined_groups.add(group_id)

    def update_capabilities(
        self, group_id: bytes, capabilities: coordination.Capabilities
    ) -> coordination.CoordAsyncResult[None]:
        """Replace this member's capabilities. Raises GroupNotCreated, MemberNotJoined."""

        async def update() -> None:
            async def put(ring: dict[str, Any]) -> None:
                self._check_joined(group_id, ring)
                await self._put(group_id, capabilities, ring["version"])

            await self._change(group_id, put)
            self._joined[group_id] = capabilities

        return self._submit(update)

    async def _put(
        self, group_id: bytes, capabilities: coordination.Capabilities | None, version: int
    ) -> None:
        body = {"session": self._session, "meta": _packed(capabilities)}
        await self._request("PUT", self._member(group_id), body, version=version)

    def _member(self, group_id: bytes) -> str:
        return f"{_ring(group_id)}/members/{quote(_name(self._member_id), safe='')}"

    def _check_joined(self, group_id: bytes, ring: dict[str, Any]) -> None:
        """Raise MemberNotJoined unless this coordinator, not another with its id, is a member."""
        sessions = {member["id"]: member.get("session") for member in ring["members"]}
        if sessions.get(_name(self._member_id)) != self._session:
            raise coordination.MemberNotJoined(group_id, self._member_id)

    def leave_group(self, group_id: bytes) -> coordination.CoordAsyncResult[None]:
        """Remove this member id from a group, even if another coordinator joined with it.

        Raises GroupNotCreated, MemberNotJoined.
        """

        async def delete(ring: dict[str, Any]) -> None:
            if _name(self._member_id) not in _members(ring):
                raise coordination.MemberNotJoined(group_id, self._member_id)
            await self._request("DELETE", self._member(group_id), version=ring["version"])

        async def leave() -> None:
            self._joined.pop(group_id, None)
            self._joined_groups.discard(group_id)
            self._to_rejoin.discard(group_id)
            await self._change(group_id, delete)

        return self._submit(leave, is_upkeep=True)

    def get_members(self, group_id: bytes) -> coordination.CoordAsyncResult[set[bytes]]:
        """Return the member ids of a group. Raises GroupNotCreated."""

        async def get() -> set[bytes]:
            return {unquote_to_bytes(name) for name in _members(await self._get(group_id))}

        return self._submit(get)

    def get_members_with_capabilities(
        self, group_id: bytes
    ) -> coordination.CoordAsyncResult[dict[bytes, coordination.Capabilities | None]]:
        """Return the capabilities of each member of a group. Raises GroupNotCreated."""

        async def get() -> dict[bytes, coordination.Capabilities | None]:
            found = _members(await self._get(group_id))
            return {unquote_to_bytes(name): _unpacked(meta) for name, meta in found.items()}

        return self._submit(get)

    def get_member_capabilities(
        self, group_id: bytes, member_id: bytes
    ) -> coordination.CoordAsyncResult[coordination.Capabilities | None]:
        """Return a member's capabilities. Raises GroupNotCreated, MemberNotJoined."""
        return self._submit(lambda: self._capabilities(group_id, member_id))

    def get_member_info(
        self, group_id: bytes, member_id: bytes
    ) -> coordination.CoordAsyncResult[dict[str, Any]]:
        """Return `{"capabilities": …}` of a member. Raises GroupNotCreated, MemberNotJoined."""

        async def get() -> dict[str, Any]:
            return {"capabilities": await self._capabilities(group_id, member_id)}

        return self._submit(get)

    async def _capabilities(
        self, group_id: bytes, member_id: bytes
    ) -> coordination.Capabilities | None:
        found = _members(await self._get(group_id))
        name = _name(_binary("member_id", member_id))
        if name not in found:
            raise coordination.MemberNotJoined(group_id, member_id)
        return _unpacked(found[name])

    # Leaders.

    def run_watchers(self, timeout: float | None = None) -> list[Any]:
        """Run the group callbacks, then the leader elections."""
        results = super().run_watchers(timeout)
        self.run_elect_coordinator()
        return results

    def run_elect_coordinator(self) -> None:
        """Become leader of each watched group that has no leader."""
        for group_id, hooks in list(self._hooks_elected_leader.items()):
            if self._submit(partial(self._campaign, group_id)).get():
                hooks.run(coordination.LeaderElected(group_id, self._member_id))

    async def _campaign(self, group_id: bytes) -> bool:
        """Try to become leader, and return whether a new term began."""
        body = {"owner": _name(self._member_id), "session": self._session, "wait": 0}
        try:
            response = await self._request("POST", f"{_election(group_id)}/campaign", body)
        except AlreadyHeld as error:  # an earlier response may have been lost
            token = error.fields["grant"]["token"]
        except LockHeld:
            return False
        else:
            token = response["token"]
        before, self._leading[group_id] = self._leading.get(group_id), token
        return bool(before != token)

    def stand_down_group_leader(self, group_id: bytes) -> bool:
        """Resign as leader. Return False if this member was not the leader."""

        async def resign() -> bool:
            token = self._leading.pop(group_id, 0)
            body = {"owner": _name(self._member_id), "session": self._session, "token": token}
            try:
                await self._request(
                    "POST", f"{_election(group_id)}/resign", body, key=self._new_key()
                )
            except (NotHolder, SessionGone):
                return False
            return True

        return bool(group_id in self._leading and self._submit(resign, is_upkeep=True).get())

    def get_leader(  # type: ignore[override]  # tooz's own drivers also return None
        self, group_id: bytes
    ) -> coordination.CoordAsyncResult[bytes | None]:
        """Return the id of the group's leader, or None."""

        async def get() -> bytes | None:
            leader = (await self._request("GET", _election(group_id)))["leader"]
            return None if leader is None else unquote_to_bytes(leader["owner"])

        return self._submit(get)

    # Locks.

    def get_lock(self, name: bytes) -> RaftcoordLock:
        """Return the lock with this name."""
        with translate_errors():
            name = _binary("name", name)
        return RaftcoordLock(name, self._core, self._lock_timeout)

    # Requests.

    def _running(self) -> Client:
        if self._client is None:
            raise ToozError("the coordinator is not started")
        return self._client

    @property
    def _core(self) -> Core:
        """The client's core in the process that started the coordinator, even in a forked child."""
        return original_core(self._running())

    def _submit(
        self, operation: Callable[[], Coroutine[Any, Any, T]], *, is_upkeep: bool = False
    ) -> coordination.CoordinatorResult[T]:
        """Run an operation in the background thread, after all earlier operations.

        Args:
            is_upkeep: exempts a renewal or clean-up from `request_timeout`.
        """

        async def done() -> T:
            deadlines = self._core.connection.deadlines
            async with deadlines.exempt() if is_upkeep else deadlines.limit(), self._in_order:
                return await operation()

        with translate_errors():
            return coordination.CoordinatorResult(
                self._core.background.submit(done()), translate_errors
            )

    def _new_key(self) -> str:
        return self._core.owners.unique_id()

    async def _request(self, method: str, target: str, body: Any = None, **options: Any) -> Any:
        return (await self._core.connection.request(method, target, body, **options)).value

    async def _get(self, group_id: bytes) -> dict[str, Any]:
        try:
            ring: dict[str, Any] = await self._request("GET", _ring(group_id))
        except UnknownRing:
            raise coordination.GroupNotCreated(group_id) from None
        return ring

    async def _change(
        self, group_id: bytes, change: Callable[[dict[str, Any]], Coroutine[Any, Any, None]]
    ) -> None:
        """Read a group and apply a change to it, retrying after a concurrent modification."""
        while True:
            try:
                await change(await self._get(group_id))
            except (VersionConflict, RingInUse, UnknownRing):
                continue
            return


def _ttl(option: str, given: dict[str, Any]) -> float:
    value = given.get(option, TIMEOUT)
    return arguments.seconds(option, value, low=MIN_TTL, high=MAX_TTL)


def _binary(field: str, value: Any) -> bytes:
    """Return a tooz identifier as bytes; str is accepted too. Raises WrongType."""
    return value if isinstance(value, bytes) else arguments.name(field, value).encode()


def _name(identifier: bytes) -> str:
    """Convert a tooz identifier to a raftcoord name."""
    return quote_from_bytes(identifier, safe="")


def _path(group_id: bytes) -> str:
    name = PREFIX + _name(_binary("group_id", group_id))
    return quote(name, safe="")


def _ring(group_id: bytes) -> str:
    return f"/v1/rings/{_path(group_id)}"


def _election(group_id: bytes) -> str:
    return f"/v1/elections/{_path(group_id)}"


def _members(ring: dict[str, Any]) -> dict[str, dict[str, Any]]:
    return {member["id"]: member.get("meta", {}) for member in ring["members"]}


def _packed(capabilities: coordination.Capabilities | None) -> dict[str, Any]:
    """Encode capabilities as member metadata: as readable JSON if that is lossless."""
    if capabilities is None:
        return {}
    try:
        if json.loads(json.dumps(capabilities)) == capabilities:
            return {"capabilities": capabilities}
    except (TypeError, ValueError):
        pass
    return {"packed": base64.b64encode(utils.dumps(capabilities)).decode()}


def _unpacked(meta: dict[str, Any]) -> coordination.Capabilities | None:
    if "packed" in meta:
        packed: coordination.Capabilities = utils.loads(base64.b64decode(meta["packed"]))
        return packed
    return meta.get("capabilities")
