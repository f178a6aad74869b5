"""`DistributedLock`, a named lock with a fixed expiry."""

from datetime import timedelta
from types import TracebackType
from typing import Self

from raftcoord import arguments
from raftcoord.cluster_name import ClusterName
from raftcoord.coroutines import complete
from raftcoord.errors import NotHolder
from raftcoord.simple.retries import LockRetries
from raftcoord.simple.server import Server, duration


class DistributedLock:
    """A lock that only one instance holds at a time, across all processes and machines.

    Each instance is a separate holder, so threads can share one only as they would share a
    `threading.Lock`. A copy made by `fork` is the same holder as its parent.

    Example:
        with DistributedLock(key="nightly-report", expire=60):
            write_report()

    Args:
        url: URL of `/lock` on any node.
        timeout: seconds allowed for each request, and for retrying while the cluster is unreachable
            or cannot serve requests.
        key: name of the lock; `/v1/locks/{key}` is the same lock.
        expire: seconds after which the lock is lost. It is not renewed.
        cluster: the nodes' `cluster.name`. A node of another cluster counts as unreachable, unless
            this instance has reached its cluster and that was restored since. The check costs a
            round trip per request. Defaults to RAFTCOORD_CLUSTER_NAME; `""` accepts any cluster.
    """

    def __init__(
        self,
        url: str = "http://localhost:8080/lock",
        timeout: float | timedelta = 5,
        key: str = "lock",
        expire: float | timedelta = 60,
        cluster: str | None = None,
    ) -> None:
        self.key = arguments.name("key", key)
        self.expire: float | timedelta = duration("expire", expire)
        server = Server(url, timeout, "/lock", ClusterName.of(cluster))
        self._retries = LockRetries(server, self.key, server.value(), server.timeout)

    def acquire(self) -> bool:
        """Block until the lock is acquired, and return True.

        Raises:
            NotReady, NoLeader, Overloaded: the cluster was unavailable for longer than `timeout`.
            OutcomeUnknown: several requests got no response.
            Malformed: the key or a duration is invalid.
        """
        complete(self._retries.acquire(duration("expire", self.expire)))
        return True

    def release(self) -> None:
        """Release the lock. If the cluster is unavailable, this fails like `acquire`.

        Raises:
            NotHolder: this instance does not hold the lock, or it has expired.
        """
        complete(self._retries.release())

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self.release()
        except NotHolder:
            # Do not mask the block's own exception.
            if kind is None:
                raise
