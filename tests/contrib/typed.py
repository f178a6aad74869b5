"""User code for type checkers, which must accept it."""

import asyncio
from datetime import timedelta

from raftcoord.client import AsyncClient, Client, Grant

client = Client("localhost:8080", retry_timeout=3)


@client.synchronized("{f_name}")
def ship(number: int) -> str:
    return str(number)


@client.synchronized("{f_name}", if_locked="skip")
def maybe(number: int) -> str:
    return str(number)


text: str = ship(3)
perhaps: str | None = maybe(3)


def work() -> None:
    with client.lock("a", ttl=10, wait=5) as grant:
        other: Grant = grant
        with client.transaction(["a", "b"], guards=other) as transaction:
            transaction.vote("a", "b")
    client.lock("b", ttl=timedelta(minutes=1), wait=None, on_lost=print)
    with client.ring("r").join("m", ttl=timedelta(minutes=1)) as member:
        member.update(weight=2, state="draining")
    owner: str | None = client.ring("r").get("k")
    print(owner)


async def more() -> None:
    async with AsyncClient() as mine:
        async with mine.lock("a", "b") as both:
            tokens: dict[str, int] = both.tokens
        async for change in mine.watch("locks/"):
            print(change.revision, tokens)


work()
asyncio.run(more())
