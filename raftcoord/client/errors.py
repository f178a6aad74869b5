"""Errors that originate in the client.

Each subclasses an error of `raftcoord.errors` and inherits its slug and exit status, so a handler
for the base class catches it too.
"""

from raftcoord.errors import CallerError, LockHeld, NotHolder, NotReady, Unauthenticated


class Unavailable(NotReady):
    """Raised when no node could serve a request within `retry_timeout`. Nothing was executed.

    Fields: reason, addresses.
    """


class LockTimeout(LockHeld):
    """Raised when a lock did not become free in time. Fields: name, reason, holders, queue."""


class LockLost(NotHolder):
    """Raised when a lock is not guaranteed to be held any more. Fields: name, token, reason."""


class NotOwner(NotHolder):
    """Raised by `Member.serving` for a key that the member may not serve now.

    Fields: ring, member, key.
    """


class Misused(CallerError):
    """Raised when the client is used or configured in a way that cannot work.

    Fields: reason (closed | forked | blocked-loop | other-loop | not-begun | not-joined | foreign |
    tls | no-handoff | own-work | reactivated | shared-thread).
    """


class InvalidMessage(Unauthenticated):
    """Raised by `receive` for a request that it cannot attribute to the cluster. Respond with 401.

    Fields: reason (unsigned | signature | time | body).
    """
