"""The pins of `cluster/pins` as constraints for each pip or uv that a test starts."""

from __future__ import annotations

import os
import tempfile
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.environment import PINS, canonical, read_pins, sites

if TYPE_CHECKING:  # lowest_versions.py imports this module before anything is installed
    import pytest


def all_pins() -> dict[str, str]:
    return read_pins(*(file.stem for file in PINS.glob("*.txt")))


def write_constraints(folder: Path, pins: Mapping[str, str]) -> str:
    """Write a constraints file, and return the value of PIP_CONSTRAINT that selects it."""
    file = folder / "constraints.txt"
    file.write_text("".join(f"{name}=={version}\n" for name, version in pins.items()))
    return file.as_uri()  # pip would split a path at its spaces


def pytest_configure(config: pytest.Config) -> None:
    """Set PIP_CONSTRAINT, unless the caller has chosen other versions."""
    if "PIP_CONSTRAINT" not in os.environ:
        folder = tempfile.TemporaryDirectory(prefix="raftcoord-pins-")
        config.add_cleanup(folder.cleanup)
        os.environ["PIP_CONSTRAINT"] = write_constraints(Path(folder.name), all_pins())


def warn_of_unpinned(venv: Path) -> None:
    """Warn if a virtual environment has a package without a pin."""
    known = {"pip", "raftcoord", *map(canonical, all_pins())}
    found = (info.stem for site in sites(venv) for info in site.glob("*.dist-info"))
    if unpinned := sorted(name for name in found if canonical(name.partition("-")[0]) not in known):
        warnings.warn(f"add to cluster/pins/external.txt: {', '.join(unpinned)}", stacklevel=2)
