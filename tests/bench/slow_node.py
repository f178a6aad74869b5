"""A node whose requests cost several times as much: it does extra work for each command."""

from __future__ import annotations

from typing import Any

from bench.smoke import unit
from raftcoord.cli import main
from raftcoord.machine import Machine

EXTRA = 30
"""Units for each command: a lock+unlock is two commands on three nodes. That is almost three times
the check's limit, because the speed of a shared machine varies between two measurements."""


def slow_down() -> None:
    """Patch the state machine of this process."""
    apply = Machine.apply_slice

    def applied(self: Machine, *entry: Any) -> Any:
        result = apply(self, *entry)
        for number in range(0 if result is None else EXTRA * max(len(result.ends), 1)):
            unit(number, {})
        return result

    Machine.apply_slice = applied  # type: ignore[method-assign]


if __name__ == "__main__":
    slow_down()
    main(prog_name="raftcoord")
