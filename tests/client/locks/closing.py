"""A block that outlasts the closing of its client."""

import pytest

from raftcoord.client import LockLost


class Step:
    """Work in a block that goes on after the loss of its lock, until `may_end`."""

    def __init__(self, driver):
        self.driver = driver
        self.grants = []
        self.may_end = False

    async def __call__(self, grant):
        self.grants.append(grant)
        try:
            await self.driver.until(grant.lost.is_set)
        finally:
            await self.driver.until(lambda: self.may_end)

    async def in_block(self, manager):
        with pytest.raises(LockLost, match="client is closing"):
            async with self.driver.inside(manager) as grant:
                await self(grant)


async def close(driver):
    await driver.call(driver.client.close())
