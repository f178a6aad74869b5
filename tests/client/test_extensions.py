"""The packages above the client reach its core only through `raftcoord.client.extensions`."""

import re

import pytest

from tests.released import ROOT

CORE = re.compile(r"\b(_core|_?original_core|_core_of|_binding|client\.core)\b")
CORE_OF_ANOTHER_OBJECT = re.compile(r"(?<!\bself)\.(_core|_original_core|_binding)\b")
BUILT_ON_THE_CORE = ("tooz.py", "tooz_locks.py")
"""These keep a core of their own, which they get from `original_core`."""


@pytest.mark.parametrize("package", ["cli", "contrib", "testing"])
def test_package_does_not_reach_into_the_core(package: str) -> None:
    files = list((ROOT / "raftcoord" / package).rglob("*.py"))
    assert files
    for file in files:
        forbidden = CORE_OF_ANOTHER_OBJECT if file.name in BUILT_ON_THE_CORE else CORE
        found = forbidden.findall(file.read_text(encoding="utf-8"))
        assert not found, f"{file}: use a function of raftcoord.client.extensions instead"
