"""What clients hold in the cluster: locks, elections, memberships of rings, and keys."""

from __future__ import annotations

import contextlib
import functools
import socket
import time
from dataclasses import dataclass, field
from typing import Any

from raftcoord.local.http import NoResponse, request

MOST_SESSIONS = 32
"""Sessions whose memberships and keys are read. Each costs a request."""


@dataclass(frozen=True)
class Session:
    """A session. Its attributes are those of its leases."""

    expires_at: float
    pid: int | None


@dataclass(frozen=True)
class Lease:
    """One holding of one client. It stays equal when it is renewed.

    Attributes:
        subject: what clients compete for, in the timeline's words.
        token: None for a membership or a key.
        expires_at: on the monotonic clock.
        pid: the process on this host that its session names. A client may name any process.
    """

    subject: str
    token: int | None
    session: int | None
    expires_at: float = field(compare=False)
    pid: int | None = field(compare=False)

    def __str__(self) -> str:
        return self.subject if self.token is None else f"{self.subject} with token {self.token}"

    def successor(self, before: list[Lease], after: list[Lease]) -> Lease | None:
        """Return the lease that replaces this one, given all leases before and after its expiry."""
        # A ring's remaining members take over; a semaphore's remaining holders do not.
        rivals = (lease for lease in after if lease.token is None or lease not in before)
        return next((lease for lease in rivals if lease.subject == self.subject), None)


def local_pid(meta: dict[str, Any]) -> int | None:
    """Return the process id in a session's metadata, unless it belongs to another host."""
    pid = meta.get("pid")
    # Clients shorten long host names.
    is_local = socket.gethostname().startswith(str(meta.get("host", "")))
    return pid if is_local and isinstance(pid, int) else None


async def _call(port: int, method: str, path: str, body: Any = None) -> Any:
    reply = await request(port, method, f"/v1/{path}", body, timeout=3)
    if reply.status not in (200, 404):  # a listed session may have ended
        raise NoResponse(f"{method} /v1/{path} returned {reply.status}")
    return reply.body


async def has_issued_tokens(port: int, *, first_token: int) -> bool:
    """Return whether a new cluster has granted a lock or elected a leader. Raises NoResponse.

    Polling can miss every short hold. But all tokens come from one counter, which begins at
    `first_token`.
    """
    lock, holder = "locks/raftcoord-chaos", {"owner": "raftcoord-chaos"}
    grant = await _call(port, "POST", f"{lock}/acquire", holder | {"ttl": 10, "reentrant": True})
    with contextlib.suppress(NoResponse):  # a retry would take a second token
        await _call(port, "POST", f"{lock}/release", holder | {"token": grant["token"]})
    return bool(grant["token"] > first_token)


async def read_sessions(port: int) -> dict[int, Session]:
    """Read the sessions from the node on `port`, by id. Raises NoResponse."""
    listed = (await _call(port, "GET", "sessions?limit=1000"))["sessions"]
    now = time.monotonic()
    return {
        one["id"]: Session(now + one["expires_in"], local_pid(one.get("meta") or {}))
        for one in listed
    }


async def read_leases(port: int) -> list[Lease]:
    """Read the leases from the node on `port`. Raises NoResponse."""
    get = functools.partial(_call, port, "GET")
    sessions = await read_sessions(port)
    pids = {None: None} | {number: session.pid for number, session in sessions.items()}
    leases = []
    for number in list(sessions)[:MOST_SESSIONS]:
        expires_at = sessions[number].expires_at
        held = await get(f"sessions/{number}/holdings")
        subjects = [f"a part of ring {member['ring']}" for member in held.get("members", ())]
        subjects += [f"key {key}" for key in held.get("keys", ())]
        leases += [Lease(subject, None, number, expires_at, pids[number]) for subject in subjects]

    def add(subject: str, holder: dict[str, Any] | None) -> None:
        # A grant whose session is newer than the list appears in the next reading.
        if holder is not None and (number := holder.get("session")) in pids:
            expires_at = time.monotonic() + holder["expires_in"]
            leases.append(Lease(subject, holder["token"], number, expires_at, pids[number]))

    for election in (await get("elections?limit=1000"))["elections"]:
        add(f"election {election['name']}", election["leader"])
    # Locks come last, because they change hands fastest.
    for lock in (await get("locks?limit=1000"))["locks"]:
        for holder in lock["holders"]:
            add(lock["name"], holder)
    return leases
