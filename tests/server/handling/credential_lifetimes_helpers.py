"""Issuing credentials that expire, and collecting the health problems that they cause."""

from tests.server.handling.access_helpers import ApiClient, locked_down


async def issue(admin: ApiClient, name: str, ttl: float) -> tuple[str, ApiClient]:
    """Create a credential with a lifetime; return its public part and its client."""
    given = await admin("POST", f"/v1/identities/{name}/credentials", {"ttl": ttl})
    credential = given.json()["credential"]
    return credential.partition(".")[0], ApiClient(admin.server, credential)


async def problems(client: ApiClient) -> list[str]:
    found = (await client("GET", "/v1/cluster")).json()["problems"]
    return [problem for problem in found if problem.startswith("credentials")]


async def every_credential_problem() -> list[str]:
    async with locked_down() as (server, admin):
        await issue(admin, "root", 60)
        server.node.advance(50_000)
        return await problems(admin)
