"""The round trips of transfers and rounds in PostgreSQL, and the checks that share one."""

import asyncio
import copy
import math
from contextlib import asynccontextmanager, closing

import pytest

from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.contrib import sql
from raftcoord.contrib.sql import identity
from raftcoord.errors import GuardFailed
from tests.contrib.harness.helpers import absent_standby
from tests.contrib.harness.parts import dying_after_the_decision
from tests.contrib.harness.servers import Bouncer
from tests.contrib.sql.cutting import Cutter
from tests.contrib.sql.databases import is_async, on
from tests.contrib.sql.pollers.rounds import inserts, poll
from tests.contrib.sql.pools import Pool, serve
from tests.contrib.sql.programs import Program, effects, run

pytestmark = [on("postgres"), pytest.mark.usefixtures("tables")]
PREPARING = "psycopg", "psycopg_async", "asyncpg"
DRIVERS = *PREPARING, "psycopg2"


@pytest.fixture
def proxy(database):
    with closing(Cutter(database)) as made:
        yield made


@asynccontextmanager
async def opened(database, driver):
    if is_async(driver):
        async with database.async_open(driver) as connection:
            yield Program(connection, driver)
    else:
        yield Program(database.connect(driver), driver)


@asynccontextmanager
async def transaction(client, program, **options):
    databases = {"east": program.connection}
    if program._is_async:
        async with sql.async_transaction(client, databases, **options) as begun:
            yield begun
    else:
        with sql.transaction(client, databases, **options) as begun:
            yield begun


@pytest.mark.parametrize(("driver", "trips"), list(zip(PREPARING, (9, 9, 18), strict=True)))
def test_round_trips_of_a_keyed_transfer(proxy, raftcoord_cluster, driver, trips):
    async def main(client):
        async with opened(proxy.database, driver) as program:
            for key in "creates the tables", "counts":
                before = proxy.writes
                async with transaction(client, program, key=key, request=1) as begun:
                    await program.work(key)
                    begun.result = key
            assert proxy.writes - before == trips

    serve(raftcoord_cluster, driver, main)


def test_connection_of_asyncpgs_pool_is_checked_only_once(proxy, raftcoord_cluster):
    async def main(client):
        async with Pool(proxy.database, "asyncpg pool") as pool:
            for key in "creates the tables", "counts":
                async with pool.request() as program:
                    before = proxy.writes
                    async with transaction(client, program, key=key, request=1) as begun:
                        await program.work(key)
                        begun.result = key
                    trips = proxy.writes - before
        assert trips == 18

    serve(raftcoord_cluster, "asyncpg", main)


@pytest.mark.parametrize("driver", PREPARING)
@pytest.mark.parametrize("keys", [("a", "b", "c"), ("a", None, "c")], ids=["keyed", "mixed"])
def test_checked_connection_recreates_a_dropped_schema(database, raftcoord_cluster, driver, keys):
    async def main(client):
        async with opened(database, driver) as program:
            for number, key in enumerate(keys):
                async with transaction(client, program, key=key, request=key):
                    await program.work(str(number))
                if number == 0:
                    database.do("drop schema raftcoord cascade")

    serve(raftcoord_cluster, driver, main)
    assert len(effects(database)) == 3


def test_keys_get_their_table_in_a_schema_that_another_connection_has_recreated(
    database, raftcoord_cluster
):
    async def main(client):
        async with opened(database, "psycopg") as one, opened(database, "psycopg") as other:
            for number, (program, key) in enumerate([(one, "a"), (other, None), (one, "b")]):
                async with transaction(client, program, key=key, request=key):
                    await program.work(str(number))
                if number == 0:
                    database.do("drop schema raftcoord cascade")

    serve(raftcoord_cluster, "psycopg", main)
    assert len(effects(database)) == 3


@pytest.mark.parametrize("driver", DRIVERS)
def test_round_trips_of_a_round(proxy, driver):
    async def main(program):
        for action in "creates the table", "counts":
            before = proxy.writes
            await poll(program, inserts(action))
        assert proxy.writes - before == 5  # with BEGIN, the work and COMMIT

    run(proxy.database, driver, main)


def test_acknowledgements_are_sent_together(bank, monkeypatch):
    request, events = ClusterConnection.request, []

    async def record(connection, method, target, *arguments, **options):
        events.append(("sent", target))
        response = await request(connection, method, target, *arguments, **options)
        await asyncio.sleep(0)
        events.append(("answered", target))
        return response

    monkeypatch.setattr(ClusterConnection, "request", record)
    with sql.transaction(bank.client, bank.both) as begun:
        bank.move(1)
    order = [event for event, target in events if target.endswith("/acks")]
    assert order == ["sent", "sent", "answered", "answered"]
    assert bank.state(begun.id) == "finished"


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_session_fetches_the_identity_once(database, raftcoord_cluster, monkeypatch, driver):
    request, targets = ClusterConnection.request, []

    async def record(connection, method, target, *arguments, **options):
        targets.append(target)
        return await request(connection, method, target, *arguments, **options)

    async def main(client):
        async with opened(database, driver) as program:
            for _ in "fetches", "counts":
                targets.clear()
                async with transaction(client, program):
                    pass
        verbs = [target.rpartition("/")[2] for target in targets]
        assert [verb for verb in verbs if verb != "keepalive"] == ["transactions", "votes", "acks"]

    monkeypatch.setattr(identity, "MAX_AGE", math.inf)
    monkeypatch.setattr(ClusterConnection, "request", record)
    serve(raftcoord_cluster, driver, main)


@pytest.mark.parametrize("cause", ["session", "age"])
def test_part_gets_the_new_identity(bank, raftcoord_cluster, monkeypatch, cause):
    """A new cluster lacks the ring and the sessions. An operator can delete only the ring."""
    monkeypatch.setattr(identity, "MAX_AGE", math.inf if cause == "session" else 0)
    with sql.transaction(bank.client, {"east": bank.east}):
        pass
    bank.client._core.request("DELETE", "/v1/rings/raftcoord%2Fidentity")
    if cause == "session":
        raftcoord_cluster.end_sessions()
    with dying_after_the_decision(), sql.transaction(bank.client, {"east": bank.east}):
        pass
    assert bank.recover() == ["committed"]


@pytest.mark.parametrize("driver", PREPARING)
def test_unreplicated_commit_is_noticed_although_the_block_masks_hidden_warnings(
    database, raftcoord_cluster, monkeypatch, driver
):
    stages, apply_decision = sql.two_phase.stages, sql.two_phase.stages.apply_decision

    async def apply_without_standby(*arguments):
        with absent_standby(database.server):
            await apply_decision(*arguments)

    async def main(client):
        async with opened(database, driver) as program, transaction(client, program) as begun:
            await program.execute("set client_min_messages = error")
            await program.execute("set local client_min_messages = notice")
            await program.work("committed")
        assert begun.left == ["east"]

    monkeypatch.setattr(stages, "apply_decision", apply_without_standby)
    serve(raftcoord_cluster, driver, main)
    assert effects(database) == ["committed"]


@pytest.mark.parametrize("driver", PREPARING)
def test_deferrable_session_does_not_wait_for_its_own_part(database, raftcoord_cluster, driver):
    async def main(client):
        async with opened(database, driver) as program, transaction(client, program) as begun:
            await program.work("committed")
            await program.execute("set statement_timeout = '20 s'")
            await program.execute("set session characteristics as transaction read only deferrable")
        assert begun.left == []

    database.do(f"alter database {database.name} set default_transaction_isolation = serializable")
    serve(raftcoord_cluster, driver, main)
    assert effects(database) == ["committed"]


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("conforming", ["on", "off"])
def test_name_of_a_fence_is_stored_as_in_a_bound_value(database, driver, conforming):
    name = "it's \\' %s %d $1 {} ü;"

    async def main(program):
        async with program.transaction():
            await program.call("fence", name=name, token=2**63 - 1)
        with pytest.raises(GuardFailed, match=f"has seen token {2**63 - 1}"):
            async with program.transaction():
                await program.call("fence", name=name, token=5)

    database.do(f"alter database {database.name} set standard_conforming_strings = {conforming}")
    run(database, driver, main)
    stored = "it's \\\\' %s %d $1 {} \\xfc;"
    assert database.do("select name from raftcoord.fences") == [(stored,)]


@pytest.mark.parametrize("driver", DRIVERS)
def test_rounds_and_transfers_behind_pgbouncer(database, raftcoord_cluster, driver):
    async def main(client):
        async with opened(pooled, driver) as program:
            for number in range(8):
                await poll(program, inserts(str(number)))
                if driver in PREPARING:
                    async with transaction(client, program, key=number, request=1) as begun:
                        begun.result = number
                    assert begun.left == []
            with pytest.raises(GuardFailed):
                await poll(program, pytest.fail, token=4)

    # Each transaction gets a server connection without the settings and statements of the last.
    resets = "server_reset_query_always = 1", "listen_port = 5432", "[databases]"
    target = f"{database.name} = host={database.server.folder}"
    with closing(Bouncer(database.server, *resets, target)) as bouncer:
        pooled = copy.copy(database)
        pooled.server = copy.copy(database.server)
        pooled.server.folder = bouncer.folder
        serve(raftcoord_cluster, driver, main)
    assert effects(database) == list("01234567")
