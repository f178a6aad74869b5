"""User code for type checkers, which must accept it."""

import asyncio
from datetime import timedelta
from typing import assert_type

from raftcoord.client import AsyncClient, Client, Grant, Holder, TermState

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


def read() -> None:
    assert_type(client.lock("a").contenders()["holders"], list[Holder])
    assert_type(client.election("e").state()["leader"], TermState | None)
    assert_type(client.ring("r").members()["m"].get("address"), str | None)
    assert_type(client.transaction_state(7)["participants"]["a"]["acked"], bool)
    assert_type(client.attach(7).attempts["a"][0]["status"], int | None)


async def more() -> None:
    async with AsyncClient() as mine:
        async with mine.lock("a", "b") as both:
            tokens: dict[str, int] = both.tokens
        assert_type((await mine.lock("a").contenders())["queue"], int)
        assert_type((await mine.election("e").state())["value_token"], int | None)
        assert_type((await mine.ring("r").members())["m"]["weight"], float)
        assert_type((await mine.transaction_state(7))["id"], int)
        async for change in mine.watch("locks/"):
            print(change.revision, tokens)


work()
read()
asyncio.run(more())
