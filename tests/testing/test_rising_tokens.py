"""`first_token` and `raftcoord_rising_tokens`, for a database that outlives a test's cluster."""

import time
from pathlib import Path
from typing import Any

import pytest

from raftcoord.errors import Malformed
from raftcoord.testing import MemoryCluster
from raftcoord.testing.rising_tokens import RisingTokens
from tests.testing.user_project import run_pytest

USER_TESTS = """
import pytest

@pytest.mark.parametrize("number", range(2))
def test_tokens(raftcoord_client, number):
    for _ in range(3):
        with raftcoord_client.lock("a") as grant, open("tokens", "a") as database:
            print(grant.token, file=database)
"""


def next_token(cluster: MemoryCluster) -> int:
    with cluster.client() as client, client.lock("a") as grant:
        return grant.token


@pytest.mark.parametrize("first", [1, 1000, 2**52])
def test_tokens_and_ring_versions_start_at_first_token(first: int) -> None:
    with MemoryCluster(first_token=first) as cluster, cluster.client() as client:
        assert [next_token(cluster), next_token(cluster)] == [first, first + 1]
        with client.ring("workers").join("a"):
            assert client._core.request("GET", "/v1/rings/workers").value["version"] >= first


@pytest.mark.parametrize("wrong", [0, -1, 2**52 + 1, 1.0, "7", True, None])
def test_invalid_first_token_is_rejected(wrong: Any) -> None:
    with pytest.raises(Malformed, match=f"first_token is {wrong!r}.* 1 to {2**52}"):
        MemoryCluster(first_token=wrong)


def test_tokens_rise_from_test_to_test_and_from_run_to_run(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nraftcoord_rising_tokens = true")
    (tmp_path / "test_theirs.py").write_text(USER_TESTS)
    started = time.time_ns() // 1000
    run_pytest(tmp_path)
    run_pytest(tmp_path)
    tokens = [int(line) for line in (tmp_path / "tokens").read_text().split()]
    assert len(tokens) == 12
    assert tokens == sorted(set(tokens))
    assert started < tokens[0] < tokens[-1] < time.time_ns() // 1000


def test_tokens_rise_between_two_ticks_of_the_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "monotonic_ns", lambda: 7)
    rising, tokens = RisingTokens(), list[int]()
    for _ in range(2):
        with rising.cluster() as cluster:
            tokens += [next_token(cluster), next_token(cluster)]
    assert tokens == list(range(tokens[0], tokens[0] + 4))


@pytest.mark.parametrize("frozen", [0, 4 * 10**18], ids=["past", "future"])
def test_tokens_ignore_a_clock_that_a_test_has_frozen(
    monkeypatch: pytest.MonkeyPatch, frozen: int
) -> None:
    rising = RisingTokens()
    started = time.time()
    monkeypatch.setattr(time, "time_ns", lambda: frozen)
    monkeypatch.setattr(time, "monotonic_ns", lambda: frozen)
    with rising.cluster() as cluster:
        assert started - 1 < next_token(cluster) / 1e6 < time.time() + 1
