"""Program like `async_transfers` that repeats each transfer with its key until it has an answer.

    python -m tests.contrib.faults.keyed_transfers NODES EAST WEST UNANSWERED SEED

UNANSWERED has the keys that an earlier process has left, with commas between them. The program
repeats those first. With the seed `last`, it then begins no others.

- `asked KEY`: precedes the key's first attempt.
- `committed KEY`, `repeated KEY`: the answers of a commit and of `AlreadyCommitted`.
- `again KEY ERROR`: `TryAgain`, with the class of its cause.
- `interrupted KEY`: a cancellation.
- `begun`, `unexpected` and `idle` are as in `async_transfers`.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import time
import traceback

from raftcoord.client import AsyncClient
from raftcoord.contrib import sql
from tests.contrib.faults.async_transfers import ROUND, Service
from tests.contrib.faults.transfers import RECONNECT_DELAY, TIMEOUT, report

DUPLICATED_SHARE = 0.1
"""Transfers that are sent twice at once, as by a caller whose timeout has passed."""


class KeyedService(Service):
    """Handlers that know only the library's exceptions, with their callers."""

    unanswered: list[int]
    begins_others: bool

    async def _serve(self) -> None:
        for _ in range(ROUND):
            if self.unanswered:
                key = self.unanswered.pop()
            elif self.begins_others:
                report("asked", key := self._chance.getrandbits(63))
            else:
                await asyncio.sleep(RECONNECT_DELAY)
                continue
            copies = 2 if self._chance.random() < DUPLICATED_SHARE else 1
            await asyncio.gather(*(self._ask(key) for _ in range(copies)))

    async def _ask(self, key: int) -> None:
        while not await self._cancel_perhaps(self._attempt(key), self._choose_style()):
            pass

    async def _attempt(self, key: int) -> bool:
        """Return whether there is an answer."""
        start, amount = time.monotonic(), key % 9 + 1
        try:
            async with (
                self._east.sessions() as east,
                self._west.sessions() as west,
                sql.async_transaction(
                    self._client,
                    {"east": east, "west": west},
                    ttl=2,
                    timeout=TIMEOUT,
                    key=key,
                    request={"amount": amount},
                ) as begun,
            ):
                report("begun", key, begun.id)
                await self._book(east, west, key, amount)
                begun.result = key
        except sql.AlreadyCommitted as earlier:
            report("repeated" if earlier.result == key else "unexpected", key)
        except sql.TryAgain as error:
            report("again", key, type(error.__cause__).__name__)
            await asyncio.sleep(RECONNECT_DELAY)
            return False
        except asyncio.CancelledError:
            report("interrupted", key)
            raise
        except Exception:  # noqa: BLE001  # also a second booking, which violates a primary key
            traceback.print_exc()
            report("unexpected", key)
        else:
            report("committed", key)
            self._durations.append(time.monotonic() - start)
        return True


async def main(nodes: str, east: str, west: str, unanswered: str, seed: str) -> None:
    """Transfer amounts in an endless loop."""
    logging.disable(logging.WARNING)  # most faults leave a part to recovery, which is logged
    async with AsyncClient(nodes) as client:
        service = KeyedService(client, seed, east=east, west=west)
        service.unanswered = [int(key) for key in unanswered.split(",") if key]
        service.begins_others = seed != "last"
        await service.run()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
