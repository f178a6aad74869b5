"""DistributedTransaction against an in-memory server."""

import json

import pytest

from raftcoord.errors import NotPrepared, TransactionDecided
from raftcoord.simple import DistributedTransaction
from raftcoord.testing import MemoryCluster
from tests.simple.stub import StubServer


def transaction(cluster: MemoryCluster, **fields: float) -> DistributedTransaction:
    return DistributedTransaction(f"http://{cluster.address}/transaction", key="t", **fields)


def test_rollback_after_commit_raises() -> None:
    with MemoryCluster() as cluster:
        one = transaction(cluster)
        assert one.prepare() is True
        one.commit()
        one.commit()
        with pytest.raises(TransactionDecided) as raised:
            one.rollback()
        assert raised.value.fields["state"] == "committed"


def test_commit_after_rollback_raises() -> None:
    with MemoryCluster() as cluster:
        one = transaction(cluster)
        assert one.prepare()
        one.rollback()
        one.rollback()
        with pytest.raises(TransactionDecided):
            one.commit()


def test_one_is_prepared_at_a_time() -> None:
    with MemoryCluster() as cluster:
        one, two = transaction(cluster), transaction(cluster)
        assert one.prepare()
        assert two.prepare() is False
        assert one.prepare() is False
        with pytest.raises(NotPrepared):
            two.commit()
        with pytest.raises(NotPrepared):
            two.rollback()
        one.commit()
        assert two.prepare()
        # Requests for the first transaction do not affect the second.
        one.commit()
        with pytest.raises(TransactionDecided):
            one.rollback()
        two.rollback()


def test_an_expired_transaction_is_aborted() -> None:
    with MemoryCluster() as cluster:
        one = transaction(cluster, expire=5)
        assert one.prepare()
        cluster.do(lambda server: server.node.advance(5_000))
        with pytest.raises(TransactionDecided):
            one.commit()
        one.rollback()


def test_a_new_prepare_of_the_same_object_is_a_new_transaction() -> None:
    with MemoryCluster() as cluster:
        one = transaction(cluster)
        for _ in range(3):
            assert one.prepare()
            one.commit()
        assert one.prepare()
        one.rollback()


def test_answers_that_are_lost_change_nothing() -> None:
    with MemoryCluster() as cluster:
        one = transaction(cluster)
        cluster.do(lambda server: server.node.faults.append("answer-lost"))
        assert one.prepare()
        cluster.do(lambda server: server.node.faults.append("answer-lost"))
        one.commit()


def test_an_unanswered_prepare_is_undone_before_the_retry() -> None:
    server = StubServer([None, None, 409, 200, None, 200])
    one = DistributedTransaction(f"http://127.0.0.1:{server.port}/transaction", key="k", expire=7)
    assert one.prepare()
    one.commit()
    requests = [json.loads(request.partition(" /transaction ")[2]) for request in server.requests]
    first, second = requests[0]["value"], requests[3]["value"]
    assert first != second
    rollback = {"key": "k", "expire": 0, "value": "0", "prepared": first}
    commit = {"key": "k", "expire": 0, "value": second}
    assert requests[1:3] == [rollback, rollback]
    assert requests[4:] == [commit, commit]
    server.close()
