"""Programs written for a released build find every name, method and argument they use."""

import os
import re
import subprocess
import sys
from functools import cache
from importlib import import_module
from pathlib import Path

import pytest

import raftcoord.client
from tests.client import public_api
from tests.released import ROOT, V0_5_0, Release, each_release, released_build

OTHER_KINDS = re.compile(
    r".*\.Async(Lock|Acquirable|Taking)\.(acquire|try_lock|extend|release) is a plain function"
    r"|raftcoord\.hashring\.(moved|owned) is a generator function"
)
"""Kinds on which the releases disagree, so that those of 0.5.0 count.

On Python 3.11, 0.6.0 hides that the methods of `AsyncLock` are coroutine functions. Since 0.2.0,
`moved` and `owned` return other iterators than generators.
"""


@cache
def api_of(tree: Path) -> set[str]:
    """Return the public API of the raftcoord package in a source tree."""
    output = subprocess.check_output(
        [sys.executable, "-P", public_api.__file__],
        env={**os.environ, "PYTHONPATH": str(tree)},
        text=True,
        timeout=120,
    )
    package, *facts = output.splitlines()
    assert Path(package).parent == tree / "raftcoord", "another build was imported"
    return set(facts)


@each_release
def test_the_released_api_still_exists(release: Release) -> None:
    released = api_of(released_build(release))
    assert released >= {
        "raftcoord.client.AsyncClient.close is a coroutine function",
        "raftcoord.client.Client(patience=)",
        "raftcoord.client.LockOptions.max_hold",
        "raftcoord.client.aio.rings.AsyncMember.lost",
        "raftcoord.client.sync.words.Transaction.vote(vote is optional)",
        "raftcoord.contrib.tooz.RaftcoordLock.acquire(shared at position 2)",
    }, "the listing is incomplete"
    if release != V0_5_0:
        released = {fact for fact in released if not OTHER_KINDS.fullmatch(fact)}
    assert sorted(released - api_of(ROOT)) == []


@pytest.mark.parametrize(("package", "prefix"), [("sync", ""), ("aio", "Async")])
@pytest.mark.parametrize(
    ("module", "names"),
    [
        ("locks", ["Grant", "Lock"]),
        ("rings", ["Member", "Ring"]),
        ("words", ["Election", "Term", "Transaction", "Watch"]),
    ],
)
def test_returned_types_have_both_import_paths(
    package: str, prefix: str, module: str, names: list[str]
) -> None:
    submodule = import_module(f"raftcoord.client.{package}.{module}")
    for name in names:
        assert prefix + name in raftcoord.client.__all__
        assert getattr(submodule, prefix + name) is getattr(raftcoord.client, prefix + name)
