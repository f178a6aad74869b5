"""The pins of `cluster/pins.txt` as constraints for each pip or uv that a test starts."""

from __future__ import annotations

import os
import tempfile
import warnings
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.environment import Environment, Pin, canonical, installed

if TYPE_CHECKING:  # lowest_versions.py imports this module before anything is installed
    import pytest


def all_pins() -> list[Pin]:
    return [pin for section in Environment.of_project().pins.values() for pin in section]


def write_constraints(folder: Path, pins: Iterable[Pin]) -> str:
    """Write a constraints file, and return the value of PIP_CONSTRAINT that selects it."""
    file = folder / "constraints.txt"
    file.write_text("".join(f"{pin}\n" for pin in pins))
    return file.as_uri()  # pip would split a path at its spaces


def pytest_configure(config: pytest.Config) -> None:
    """Set PIP_CONSTRAINT, unless the caller has chosen other versions."""
    if "PIP_CONSTRAINT" not in os.environ:
        folder = tempfile.TemporaryDirectory(prefix="raftcoord-pins-")
        config.add_cleanup(folder.cleanup)
        os.environ["PIP_CONSTRAINT"] = write_constraints(Path(folder.name), all_pins())


def warn_of_unpinned(venv: Path) -> None:
    """Warn if a virtual environment has a package without a pin."""
    known = {"pip", "raftcoord", *(canonical(pin.name) for pin in all_pins())}
    markers = installed(map(str, venv.glob("lib/python*/site-packages")))
    if unpinned := sorted(marker for marker in markers if marker.partition("-")[0] not in known):
        warnings.warn(f"add to [external] in cluster/pins.txt: {', '.join(unpinned)}", stacklevel=2)
