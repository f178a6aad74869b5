"""A poller lists and polls through each kind of source, and returns its connections."""

from contextlib import AsyncExitStack

from raftcoord.client.pollers.poller import Poller
from raftcoord.contrib import sql
from raftcoord.shared.coroutines import complete
from tests.cluster.harness import wait_for
from tests.contrib.sql.databases import is_async
from tests.contrib.sql.pools import serve
from tests.contrib.sql.programs import Program, count_rows, effects, finish
from tests.contrib.sql.sources import count_connections, count_sessions, each_source


@each_source
def test_source_serves_listings_and_rounds(database, make, variant, relays, raftcoord_cluster):
    def keys(db):
        connections.append(db)  # the garbage collector must not hide a leak
        complete(Program(db, variant).execute("select * from effects"))
        yield from ("a", "fails", 7)

    async def async_keys(db):
        connections.append(db)
        await Program(db, variant).execute("select * from effects")
        for key in "a", "fails", 7:
            yield key

    async def poll(this, db):
        connections.append(db)
        program = Program(db, variant)
        await program.work(str(this))
        if this.key == "fails":
            await program.execute("select no_such_column from effects")

    async def main(client):
        async with AsyncExitStack() as exits:
            source = await make(database, variant, exits)
            poller = Poller("tenants", pause=1, db=sql.Database(source.value))
            poller.keys(async_keys if is_async(variant) else keys)
            poller.poll(poll if is_async(variant) else lambda this, db: complete(poll(this, db)))
            for _ in range(2):
                await finish(poller.work(client, once=True, concurrency=1))
            assert count_sessions(source.value) == 0

    connections = []
    database.do("create table effects (action varchar(100))")
    serve(raftcoord_cluster, variant, main)
    assert effects(database) == ["7", "7", "a", "a"]
    assert count_rows(database, "fences") == 2
    wait_for(lambda: not count_connections(database), "the connections to close", 20)
