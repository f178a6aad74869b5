"""Two-phase commit, shared by the blocking and asyncio clients."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from raftcoord import arguments
from raftcoord.client.leases import Lease, ignore_loss
from raftcoord.client.locks.grants import BaseGrant
from raftcoord.client.locks.locker import Locker
from raftcoord.client.options import Duration, check_fields, parse_ttl
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import (
    Malformed,
    RaftcoordError,
    SessionGone,
    TransactionDecided,
    VotesMissing,
)

Guard = BaseGrant | Mapping[str, Any]
"""A condition for commit: a grant, `{ring, version}`, `{ring, key, member}` or `{session}`."""
MAX_POLL: Final = 60.0
"""Seconds that one request waits for a decision."""


class TransactionHandle:
    """A transaction that has begun in the cluster.

    Attributes:
        id: id assigned by the cluster.
        decision: `commit`, `abort`, or None while this client knows of no decision.
    """

    def __init__(
        self, connection: ClusterConnection, lease: Lease, value: Mapping[str, Any]
    ) -> None:
        self.id: int = value["id"]
        self.decision: str | None = None
        self._connection = connection
        self._lease = lease
        self._reason: str | None = None
        self._rolled_back = False
        self._record_decision(value)

    @classmethod
    async def begin(
        cls,
        locker: Locker,
        participants: Iterable[str],
        timeout: Duration,
        ttl: Duration,
        guards: Iterable[Guard] | Guard,
        fields: Mapping[str, Any],
    ) -> TransactionHandle:
        """Begin a transaction that aborts if this client dies. Raises GuardFailed, Malformed."""
        if isinstance(participants, str) or not isinstance(participants, Iterable):
            raise TypeError("participants must be a list of names; use [name] for a single one")
        ttl = parse_ttl(ttl)
        body = {
            "participants": [arguments.name("participants", each) for each in participants],
            "timeout": arguments.seconds("timeout", timeout),
            "guards": _all_guards(guards),
            **{key: value for key, value in fields.items() if value is not None},
        }
        if "retention" in body:
            body["retention"] = arguments.seconds("retention", body["retention"])
        check_fields(body)
        while True:
            key = locker.owners.unique_id()
            lease = await locker.leases.get(ttl, key)
            body["session"] = lease.id
            try:
                response = await locker.connection.request(
                    "POST", "/v1/transactions", body, key=key
                )
            except SessionGone:
                lease.end("the cluster ended its session")
            else:
                handle = cls(locker.connection, lease, response.value)
                if handle.decision is None:
                    lease.transfer(key, handle, ignore_loss)
                return handle
            finally:
                lease.detach(key)

    async def vote(self, participants: Iterable[str], vote: str) -> None:
        """Record votes. Raises TransactionDecided, VoteConflict, UnknownParticipant."""
        votes = {arguments.name("participant", each): vote for each in participants}
        await self._post("votes", {"votes": votes})

    async def commit(self) -> None:
        """Commit. Raises VotesMissing, or TransactionDecided if the transaction is aborted."""
        await self._post("commit", None)

    async def rollback(self) -> None:
        """Abort. Raises TransactionDecided if the transaction is committed."""
        self._rolled_back = True
        await self._post("rollback", None)

    async def acknowledge(self, participant: str) -> None:
        """Report that a participant has applied the decision."""
        await self._post("acks", {"participant": arguments.name("participant", participant)})

    async def _post(self, verb: str, body: dict[str, Any] | None) -> None:
        try:
            response = await self._connection.request(
                "POST", f"/v1/transactions/{self.id}/{verb}", body
            )
        except TransactionDecided as error:
            self._record_decision(error.fields)
            raise
        self._record_decision(response.value)

    def _record_decision(self, value: Mapping[str, Any]) -> None:
        self.decision, self._reason = value.get("decision"), value.get("reason")
        if self.decision is not None:
            self._lease.detach(self)

    async def _commit_or_roll_back(self) -> None:
        try:
            await self.commit()
        except VotesMissing:  # the block has ended, so no more votes will come
            with suppress(RaftcoordError):
                await self.rollback()
            raise

    async def finish(self, error: BaseException | None) -> None:
        """Commit at the end of a block, or roll back if it raised `error`, which is never masked.

        Raises as `commit`, also if the transaction was aborted earlier other than by `rollback`.
        """
        try:
            if self.decision is None and error is None:
                await self._commit_or_roll_back()
            elif self.decision is None:
                with suppress(RaftcoordError):
                    await self.rollback()
            elif self.decision == "abort" and error is None and not self._rolled_back:
                text = f"transaction {self.id} was aborted: {self._reason}"
                raise TransactionDecided(
                    text, id=self.id, state="aborted", decision="abort", reason=self._reason
                )
        finally:
            self._lease.detach(self)


async def fetch_transaction(
    connection: ClusterConnection, number: int, wait: Duration | None = 0.0
) -> dict[str, Any]:
    """Return the state of a transaction; see `Client.transaction_state`."""
    until = math.inf
    if wait is not None:
        until = now() + arguments.seconds("wait", wait, high=math.inf)
    while True:
        left = min(max(until - now(), 0.0), MAX_POLL)
        query = f"?wait={left:.3f}" if left else ""
        response = await connection.request("GET", f"/v1/transactions/{number}{query}", wait=left)
        value: dict[str, Any] = response.value
        if value["decision"] is not None or now() >= until:
            return value


def _all_guards(guards: Iterable[Guard] | Guard | None) -> list[dict[str, Any]]:
    if guards is None:
        return []
    if isinstance(guards, BaseGrant | Mapping):
        guards = [guards]
    if not isinstance(guards, Iterable):
        raise _not_a_guard(guards)
    return [one for guard in guards for one in _guards(guard)]


def _not_a_guard(guard: object) -> arguments.WrongType:
    text = f"a guard must be a grant (`with lock as grant`), not {type(guard).__name__}"
    return arguments.WrongType(text, field="guards", allowed="grants, or the API's guards")


def _guards(guard: Guard) -> list[dict[str, Any]]:
    if isinstance(guard, Mapping):
        return [dict(guard)]
    if not isinstance(guard, BaseGrant):
        raise _not_a_guard(guard)
    if guard._held.kind != "locks":
        text = f"the leadership of {guard.name} cannot be a guard: use a lock or a session"
        raise Malformed(text, field="guards", allowed="grants of locks, or the API's guards")
    return [{"lock": name, "token": token} for name, token in guard.tokens.items()]
