"""Program that uses the clients broadly, and prints each import that a fork could interrupt.

Arguments: the name of a scenario, and the address of a cluster. The program imports little itself,
because a module that it has loaded would go unnoticed.
"""

import asyncio
import gc
import sys
import threading
from contextlib import suppress
from queue import SimpleQueue


class Recorder:
    """Finder of modules that only reports them."""

    def __init__(self, is_guarded=lambda: False):
        self._is_guarded = is_guarded

    def find_spec(self, name, path, target=None):
        if not self._is_guarded():
            print(name, "in", threading.current_thread().name, flush=True)


def import_client():
    from raftcoord import client
    from raftcoord.client.runtime import imports

    sys.meta_path.insert(0, Recorder(imports._lock._is_owned))
    return client


def failing_saga(library):
    """Return a saga whose step fails once, so that the client logs a traceback."""
    saga, failures = library.Saga("order", retry_interval=0.1), [{}]

    @saga.step
    def reserve(message):
        if failures:
            failures.pop()["größe"]

    return saga


def use(library, address):
    with library.Client(address) as client:
        seen = SimpleQueue()
        watch = client.watch("locks", since=0)
        with (
            client.lock("a") as grant,
            client.election("a").lead(),
            client.transaction(["a"]) as tx,
        ):
            tx.vote("a")
            client.keys.put("a", {"é": 1.5}, guards=grant, ephemeral=True)
        next(watch)
        watch.close()
        with client.keys.mirror(on_change=lambda *_: seen.put(None)):
            client.keys.put("b", b"\xff")
            seen.get()
        client.once("job", "today")
        ring = client.ring("ring")
        ring.configure(handoff=True)
        with ring.join("a", on_assigned=seen.put):
            ring.get("key")
        failing_saga(library).run(client, {})
        client.lock("forgotten").acquire()
    for unreachable in ("http://localhost:1", f"https://{address}"):
        with (
            suppress(library.RaftcoordError),
            library.Client(unreachable, retry_timeout=0.1) as one,
        ):
            one.keys.get("a")
    gc.collect()


def blocking(address):
    use(import_client(), address)


def in_thread(address):
    thread = threading.Thread(target=use, args=(import_client(), address))
    thread.start()
    thread.join()


def asynchronous(address):
    library = import_client()

    async def main():
        async with library.AsyncClient(address) as client:
            async with client.lock("a") as grant, client.election("a").lead():
                await client.keys.put("a", 1, guards=grant, ephemeral=True)
            async with client.keys.mirror():
                await client.once("job", "today")
            await client.ring("ring").configure()
            async with client.ring("ring").join("a"):
                await failing_saga(library).run(client, {})

    asyncio.run(main())


def simple(address):
    from raftcoord import RaftcoordError, simple

    sys.meta_path.insert(0, Recorder())
    simple.ConsistentHash(["a", "b"]).get("key")
    with simple.DistributedLock(f"http://{address}"):
        transaction = simple.DistributedTransaction(f"http://{address}")
        assert transaction.prepare()
        transaction.commit()
    with suppress(RaftcoordError), simple.DistributedLock(f"https://{address}", timeout=0.1):
        pass


def postgres(address):
    import psycopg

    from raftcoord.contrib import sql

    import_client()
    assert all(getattr(sql, name) for name in sql.__all__)
    # The driver is chosen by the type alone, and then fails on this object.
    with suppress(AttributeError):
        sql.send(object.__new__(psycopg.Connection), {"a": "http://a.example"})


if __name__ == "__main__":
    threading.excepthook = lambda failure: print(repr(failure.exc_value))
    globals()[sys.argv[1]](sys.argv[2].replace("127.0.0.1", "localhost"))
    print("done")
