"""A credential and a large value for gRPC calls."""

from tests.server.handling.access_helpers import ApiClient, identity

LARGE = bytes(200_000)


async def token_for(server, *rules):
    """Enable access control. Return the administrator, and the credential of the identity `app`."""
    begun = await server.post("/v1/access:begin", {"identity": "root"})
    admin = ApiClient(server, begun.json()["credential"])
    return admin, (await identity(admin, "app", *rules)).headers["Authorization"].split()[1]
