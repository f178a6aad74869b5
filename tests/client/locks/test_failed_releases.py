"""A block whose lock was held to its end succeeds, even if the cluster cannot take the release."""

from contextlib import nullcontext

import pytest

from raftcoord.client import LockLost, Unavailable
from raftcoord.client.locks import fast_path, grants, locker, sweeper
from raftcoord.errors import Forbidden, OutcomeUnknown, RateLimited

OUTAGES = [Unavailable("down"), OutcomeUnknown("silent"), RateLimited("busy")]


@pytest.fixture
def fail_release(monkeypatch):
    """Provide a function that makes the holder's release fail, but not the sweeper's."""

    def fail_with(error):
        async def release(*_):
            raise error

        monkeypatch.setattr(fast_path.FastRelease, "send", lambda _: False)
        monkeypatch.setattr(locker, "release", release)

    return fail_with


def test_block_succeeds_in_an_outage_and_the_release_follows(driver, monkeypatch, caplog):
    async def scenario(driver):
        async with driver.inside(driver.client.lock("a", ttl=600)) as grant:
            driver.cluster.stop_leading()
        assert not grant.lost.is_set()
        assert "could not release a;" in caplog.text
        driver.cluster.lead_again()
        await driver.until(lambda: driver.cluster.holders("a") == [])

    monkeypatch.setattr(sweeper, "RETRY_DELAY", 0.01)
    driver.run(scenario, retry_timeout=0.2)


@pytest.mark.parametrize("failure", OUTAGES, ids=lambda error: type(error).__name__)
def test_outage_at_the_release_changes_no_outcome(driver, fail_release, failure):
    async def scenario(driver):
        lock = driver.client.lock("a")
        async with driver.inside(lock):
            pass
        with pytest.raises(KeyError):
            async with driver.inside(lock):
                raise KeyError
        with pytest.raises(LockLost, match="max_hold"):
            async with driver.inside(lock) as grant:
                grant._held.expires_at = 0.0
        grant = await driver.call(driver.client.lock("a").acquire())
        with pytest.raises(type(failure)):
            await driver.call(grant.release())

    fail_release(failure)
    driver.run(scenario)


def test_block_raises_a_rejection_of_its_release(driver, fail_release):
    async def scenario(driver):
        with pytest.raises(Forbidden):
            async with driver.inside(driver.client.lock("a")):
                pass

    fail_release(Forbidden("no role"))
    driver.run(scenario)


@pytest.mark.parametrize(("delay", "is_loss"), [(601, False), (0, True)])
def test_expiry_during_the_release_is_no_loss(driver, monkeypatch, delay, is_loss):
    async def find_it_gone(*_):
        monkeypatch.setattr(grants, "now", lambda now=grants.now: now() + delay)
        return False

    async def scenario(driver):
        with pytest.raises(LockLost) if is_loss else nullcontext():
            async with driver.inside(driver.client.lock("a", ttl=600)):
                pass

    monkeypatch.setattr(fast_path.FastRelease, "send", lambda _: False)
    monkeypatch.setattr(locker, "release", find_it_gone)
    driver.run(scenario)
