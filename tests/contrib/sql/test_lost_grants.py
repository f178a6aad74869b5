"""A fence rejects a holder whose client knows of its loss, although no later token is stored."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from queue import SimpleQueue

import pytest

from raftcoord.client import GuardFailed, LockLost
from raftcoord.client.pollers.rounds import Round
from raftcoord.contrib import sql
from raftcoord.testing import MemoryCluster
from tests.client.harness import WAIT_TIMEOUT
from tests.cluster.harness import wait_for
from tests.contrib.sql.databases import on, through
from tests.contrib.sql.fencing import passes
from tests.contrib.sql.pollers.rounds import poll_once
from tests.contrib.sql.programs import VARIANTS, effects, run


@pytest.fixture
def cluster():
    with MemoryCluster() as made:
        yield made


@pytest.fixture
def client(cluster):
    with cluster.client() as made:
        yield made


def lose(cluster, grant):
    cluster.end_sessions()
    wait_for(lambda: grant.remaining() == 0, "the client learns of the loss")


@pytest.mark.usefixtures("tables")
@through(*VARIANTS)
def test_lost_grant_aborts_the_transaction(database, variant, cluster, client):
    grant = client.lock("stock", "till").acquire()
    lose(cluster, grant)

    async def work(db):
        async with db.transaction():
            await db.work("before")
            with pytest.raises(GuardFailed, match=f"token {grant.token} of stock is lost: "):
                await db.call("fence", grant)
            with pytest.raises(Exception, match=r"(?i)transaction|not authorized"):
                await db.work("after")

    run(database, variant, work)
    assert effects(database) == []


@on("postgres")
def test_loss_during_the_wait_for_the_row_is_noticed(database, rivals, cluster, client):
    db, grant = database.connect(), client.lock("stock").acquire()
    sql.setup(db)
    sql.fence(db, name="stock", token=0, kind="lock")
    waiting = rivals.start(lambda other: sql.fence(other, grant))
    lose(cluster, grant)
    db.rollback()
    with pytest.raises(GuardFailed, match="is lost"):
        waiting.result()


@through("sqlite", "sqlite async")
def test_lost_round_does_not_call_its_function(database, variant, monkeypatch):
    async def work(_):
        pytest.fail("the function was called")

    monkeypatch.setattr(Round, "_known_loss", lambda _: "its lease has ended")
    with pytest.raises(GuardFailed, match="token 5 of tenants/a is lost"):
        poll_once(database, variant, work)


def test_lost_term_is_rejected_also_after_its_block(cluster, client):
    with pytest.raises(LockLost), client.election("importer").lead() as term:
        assert passes(term)
        lose(cluster, term)
        assert not passes(term)
    assert not passes(term)


@pytest.mark.parametrize("waits", [True, False])
def test_released_grant_passes_after_its_session_has_ended(cluster, client, waits):
    with client.lock("stock", wait_for_release=waits) as grant:
        pass
    lose(cluster, client.lock("other").acquire())
    assert passes(grant)


def test_grant_of_an_inner_block_follows_the_outer_one(cluster, client):
    with pytest.raises(LockLost), client.lock("stock", reentrant=True) as outer:
        with client.lock("stock", reentrant=True) as inner:
            pass
        assert passes(inner)
        lose(cluster, outer)
        assert not passes(inner)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_grant_passes_in_a_forked_child(client):
    with client.lock("stock") as grant:
        if not (child := os.fork()):
            try:
                os._exit(0 if passes(grant) else 1)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0


def test_grant_of_a_closing_client_passes_until_it_is_lost(cluster, client):
    grants = SimpleQueue()

    def work():
        with suppress(LockLost), client.lock("stock") as grant:
            grants.put(grant)
            assert grant.lost.wait(WAIT_TIMEOUT)
            assert passes(grant)
            cluster.end_sessions()
            wait_for(lambda: not passes(grant), "the fence rejects the grant")

    with ThreadPoolExecutor() as pool:
        working = pool.submit(work)
        grants.get(timeout=WAIT_TIMEOUT)
        client.close()
        working.result()
