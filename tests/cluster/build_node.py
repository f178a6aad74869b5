"""A node that runs either the latest release or the checkout, for upgrade tests.

The first argument is the folder of the released build. Marker files beside the configuration select
the behaviour: `n1.new` runs the checkout with all error sentences reworded, and `n1.odd` makes the
node's digest differ from the others'.
"""

import importlib
import sys
import tomllib
from pathlib import Path

CHECKPOINT = 20
"""Entries between two comparisons of the members' states."""


def reword() -> None:
    """Replace all error sentences."""
    from raftcoord.commands import refusals

    for key in refusals.SENTENCES:
        refusals.SENTENCES[key] = f"reworded {key}"


def differ() -> None:
    """Falsify this node's state digest."""
    from raftcoord.machine import Machine

    digest = Machine.digest
    setattr(Machine, "digest", lambda machine: digest(machine) ^ 1)  # noqa: B010


if __name__ == "__main__":
    released = sys.argv.pop(1)
    config = Path(sys.argv[sys.argv.index("--config") + 1])
    name = tomllib.loads(config.read_text())["node"]["id"]
    is_new = config.with_name(f"{name}.new").exists()
    sys.path.insert(0, str(Path(__file__).parents[2]) if is_new else released)

    from raftcoord.cli import main

    setattr(importlib.import_module("raftcoord.consensus.raft.proposals"), "CHECKPOINT", CHECKPOINT)  # noqa: B010
    if is_new:
        reword()
    if config.with_name(f"{name}.odd").exists():
        differ()
    main(prog_name="raftcoord")
