"""Granting leases and queueing for a lock over gRPC."""

from tests.server.grpc.harness import watch_count
from tests.server.harness import until


async def leases(client, count):
    return [(await client("LeaseGrant", TTL=60))["ID"] for _ in range(count)]


async def waiter(server, client, lease):
    before = watch_count(server)
    call = await client.start("Lock", {"name": b"a", "lease": lease})
    await until(lambda: watch_count(server) > before)
    return call
