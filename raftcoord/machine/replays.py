"""Adjustment of stored replies that are replayed under an idempotency key.

A client that counted the original duration from a replay would overestimate its lease. A replay
therefore reports the remaining time, and fails if the grant has ended.
"""

from msgspec import structs

from raftcoord.commands import AllGranted, Envelope, Granted, KeepAlive, KeptAlive, Refreshed
from raftcoord.commands.refusals import refuse
from raftcoord.errors import GrantOver
from raftcoord.machine.events import RequestId
from raftcoord.machine.locks.grants import Grant
from raftcoord.machine.locks.locks import Locks, request_of
from raftcoord.machine.requests.idempotency import IdempotencyKeys, joined
from raftcoord.machine.resource import Resource
from raftcoord.machine.sessions import Sessions

Attempts = tuple[RequestId, ...]
"""Earlier requests with the same key."""


class Replays(Resource):
    """Replay functions for the replies that contain a remaining time."""

    def __init__(self, keys: IdempotencyKeys, locks: Locks, sessions: Sessions) -> None:
        self._locks = locks
        self._sessions = sessions
        keys.on_replay(Granted, self.granted)
        keys.on_replay(AllGranted, self.all_granted)
        keys.on_replay(Refreshed, self.refreshed)
        keys.on_replay(KeptAlive, self.kept_alive)

    def granted(self, reply: Granted, envelope: Envelope, attempts: Attempts) -> Granted:
        """Replay a grant. Freeing it by cancellation then requires cancelling this request too."""
        grant = self._live(reply.name, reply.token)
        left = self._join(reply.token, grant, envelope, attempts)
        return structs.replace(reply, expires_in=left)

    def all_granted(self, reply: AllGranted, envelope: Envelope, attempts: Attempts) -> AllGranted:
        """Replay a multi-lock grant. Fails unless all its grants are live."""
        grants = [(token, self._live(name, token)) for name, token in reply.tokens.items()]
        left = [self._join(token, grant, envelope, attempts) for token, grant in grants]
        return structs.replace(reply, expires_in=min(left))

    def _join(self, token: int, grant: Grant, envelope: Envelope, attempts: Attempts) -> int:
        grants, request = self._locks.grants, request_of(envelope)
        again = [
            joined(one, request) if any(other in attempts for other in one) else one
            for one in grant.again
        ]
        if again != list(grant.again):  # the key belongs to a reentrant acquire
            grants.set_requests(token, grant, grant.requests, tuple(again))
        else:
            grants.set_requests(token, grant, joined(grant.requests, request), grant.again)
        return grants.expires_in(grant)

    def refreshed(self, reply: Refreshed, envelope: Envelope, attempts: Attempts) -> Refreshed:
        """Replay a refresh without renewing the lease again."""
        grant = self._live(reply.name, reply.token)
        return structs.replace(reply, expires_in=self._locks.grants.expires_in(grant))

    def kept_alive(self, reply: KeptAlive, envelope: Envelope, attempts: Attempts) -> KeptAlive:
        """Replay a keepalive without renewing the sessions again."""
        assert isinstance(envelope.command, KeepAlive)
        ids = envelope.command.ids
        lives = [self._sessions.live(number) if isinstance(number, int) else None for number in ids]
        left = [None if life is None else self._sessions.expires_in(life) for life in lives]
        return structs.replace(reply, expires_in=tuple(left))

    def _live(self, name: str, token: int) -> Grant:
        grant = self._locks.grants.live(token)
        if grant is None:
            raise refuse(GrantOver, name=name, token=token)
        return grant
