"""`DistributedTransaction`, a two-phase commit under a key."""

from datetime import timedelta

from raftcoord.errors import NotPrepared
from raftcoord.shared import arguments
from raftcoord.shared.cluster_name import ClusterName
from raftcoord.shared.coroutines import complete
from raftcoord.simple.retries import TransactionRetries
from raftcoord.simple.server import Server, duration


class DistributedTransaction:
    """A two-phase commit of one value: call `prepare`, then `commit` or `rollback`.

    Only one thread at a time may use an instance.

    Example:
        transaction = DistributedTransaction(key="order:42")
        if transaction.prepare():
            transaction.commit()

    Args:
        url: URL of `/transaction` on any node.
        key: name of the transaction. Only one transaction per key is open at a time.
        expire: seconds after which an undecided transaction is aborted.
        timeout: seconds allowed for each request, and for retrying; see `DistributedLock`.
        cluster: the nodes' `cluster.name`; see `DistributedLock`.
    """

    def __init__(
        self,
        url: str = "http://localhost:8080/transaction",
        key: str = "transaction",
        expire: float | timedelta = 60,
        timeout: float | timedelta = 5,
        cluster: str | None = None,
    ) -> None:
        self.key = arguments.name("key", key)
        self.expire: float | timedelta = duration("expire", expire)
        server = Server(url, timeout, "/transaction", ClusterName.of(cluster))
        self._retries = TransactionRetries(server, self.key, server.timeout)
        self._value: str | None = None

    def prepare(self) -> bool:
        """Open a transaction. Return False if another one is open under the key.

        Raises:
            NotReady, NoLeader, Overloaded: the cluster was unavailable for longer than `timeout`.
            OutcomeUnknown: several requests got no response.
            Malformed: the key or a duration is invalid.
        """
        value = complete(self._retries.prepare(duration("expire", self.expire)))
        if value is None:
            return False
        self._value = value
        return True

    def commit(self) -> None:
        """Commit, idempotently. If the cluster is unavailable, this fails like `prepare`.

        Raises:
            NotPrepared: `prepare` has not succeeded.
            TransactionDecided: the transaction was rolled back or has expired.
        """
        complete(self._retries.commit(self._prepared()))

    def rollback(self) -> None:
        """Abort. If the cluster is unavailable, this fails like `prepare`.

        It does nothing if the transaction is already rolled back or has expired.

        Raises:
            NotPrepared: `prepare` has not succeeded.
            TransactionDecided: the transaction is committed.
        """
        complete(self._retries.rollback(self._prepared()))

    def _prepared(self) -> str:
        if self._value is None:
            raise NotPrepared(f"nothing is prepared under {self.key}: call prepare", key=self.key)
        return self._value
