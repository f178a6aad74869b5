"""Arguments that a program passes by mistake, and that would make a write do too much."""

from __future__ import annotations

import pytest

from raftcoord.client import Malformed
from tests.client.harness import Driver

WRITES = {
    "put": lambda keys, guards: keys.put("a", 2, guards=guards),
    "ephemeral": lambda keys, guards: keys.put("a", 2, ephemeral=True, guards=guards),
    "add": lambda keys, guards: keys.add("a", guards=guards),
    "update": lambda keys, guards: keys.update("a", lambda old: 2, guards=guards),
    "delete": lambda keys, guards: keys.delete("a", guards=guards),
    "delete_prefix": lambda keys, guards: keys.delete_prefix("a", guards=guards),
    "commit": lambda keys, guards: keys.commit({"a": 2}, guards=guards),
}


def test_the_result_of_a_failed_try_lock_is_no_guard(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys = driver.client.keys
        await driver.call(keys.put("a", 1))
        for name, write in WRITES.items():
            for guards in (None, [None]):
                with pytest.raises(Malformed) as rejection:
                    await driver.call(write(keys, guards))
                assert rejection.value.fields["field"] == "guards", name
        assert await driver.call(keys.get("a")) == 1
        with pytest.raises(Malformed, match="guards is None"):
            driver.client.transaction(["db"], guards=None)

    driver.run(scenario)


def test_deleting_all_keys_needs_a_confirmation(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys = driver.client.keys
        await driver.call(keys.commit({"a": 1, "b": 2}))
        with pytest.raises(Malformed, match="all_keys=True"):
            await driver.call(keys.delete_prefix(""))
        assert await driver.call(keys.delete_prefix("a")) == 1
        assert await driver.call(keys.delete_prefix("", all_keys=True)) == 1

    driver.run(scenario)
