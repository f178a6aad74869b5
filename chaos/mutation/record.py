"""The record of which check catches each mutation, and at which seed."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec
from msgspec import Struct

FILE = Path(__file__).with_name("record.toml")
_HEADER = "# The check and seed that catch each mutation. Update: python3 -m chaos mutate --record"


class Catch(Struct, frozen=True):
    """A check that reports a violation when a mutation runs with this seed."""

    check: str
    seed: int

    def __str__(self) -> str:
        return f"{self.check}, seed {self.seed}"


def load() -> dict[str, Catch]:
    """Return the recorded catches by the name of their mutation."""
    return msgspec.toml.decode(FILE.read_bytes(), type=dict[str, Catch])


def save(catches: Mapping[str, Catch]) -> None:
    """Replace the record, with one line per mutation for readable diffs."""
    lines = [
        f'{name} = {{ check = "{catch.check}", seed = {catch.seed} }}'
        for name, catch in sorted(catches.items())
    ]
    FILE.write_text("\n".join((_HEADER, *lines, "")), encoding="utf-8")
