"""The pinned packages, and whether this interpreter or `.venv` has them.

This module runs at every start, so it only reads small files and lists each folder of `sys.path`
once. `cluster.installation` creates and repairs environments.

An installation writes a stamp file last, with the hash of the group's pins. A missing or different
hash reveals an interrupted installation or changed pins.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import sys
from collections.abc import Container, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

ROOT = Path(__file__).resolve().parent.parent
GROUPS = {
    "runtime": ("runtime",),
    "certs": ("runtime", "certs"),
    "report": ("runtime", "report"),
    "bench": ("runtime", "certs", "grpc"),
    "tests": ("runtime", "grpc", "report", "tests"),
}
"""Sections of pins.txt that each group requires."""
OPTIONAL = {
    "runtime": ("optional",),
    "certs": ("optional",),
    "report": ("optional",),
    "bench": ("optional",),
    "tests": ("optional", "certs"),
}
"""Sections that each group also installs if the platform has wheels for them."""
COMMAND = """#!/bin/sh
case " $* " in *" --help "*) ;; *" certs init "* | *" local "*" --secure "*)
    {python} -P -c 'from cluster import bootstrap; bootstrap.enter("certs")' || exit
esac
exec {python} -P -m raftcoord "$@"
"""
Location = Literal["here", "there", "missing"]


class SetupError(Exception):
    """Failure to set up the environment. The message is one sentence for the user."""


@dataclass(frozen=True)
class Pin:
    """A package with its exact version."""

    name: str
    version: str

    @property
    def marker(self) -> str:
        """Return the normalized name of the package's metadata folder."""
        return f"{canonical(self.name)}-{self.version}".lower()

    def __str__(self) -> str:
        return f"{self.name}=={self.version}"


def canonical(name: str) -> str:
    return name.lower().replace("-", "_").replace(".", "_")


def marker_of(metadata: str) -> str:
    """Return a package's marker, given the name of its `.dist-info` folder."""
    name, _, version = metadata.removesuffix(".dist-info").partition("-")
    return Pin(name, version).marker


def read_pins(file: Path) -> dict[str, list[Pin]]:
    """Return the pins of pins.txt by section."""
    sections: dict[str, list[Pin]] = {}
    section: list[Pin] = []
    for raw in file.read_text(encoding="utf-8").splitlines():
        line = raw.strip()
        if not line or line.startswith("#"):
            continue
        if line.startswith("["):
            section = sections.setdefault(line.strip("[]"), [])
            continue
        name, _, version = line.partition("==")
        section.append(Pin(name, version))
    return sections


def installed(path: Iterable[str], only: Container[str] | None = None) -> dict[str, bool]:
    """Map the marker (`name-version`) of each package on `path` to whether its code exists.

    A package's code may have been deleted while its metadata remains.

    Args:
        only: the markers to look for; None for all.
    """
    found: dict[str, bool] = {}
    for folder in path:
        try:
            names = os.listdir(folder or ".")
        except OSError:
            continue
        for name in names:
            if not name.endswith(".dist-info"):
                continue
            marker = marker_of(name)
            if only is None or marker in only:
                found[marker] = found.get(marker, False) or _is_whole(Path(folder or "."), name)
    return found


def _is_whole(folder: Path, metadata: str) -> bool:
    """Return whether the package's recorded modules exist. Checks only the top two levels."""
    try:
        record = (folder / metadata / "RECORD").read_text(encoding="utf-8")
    except (OSError, ValueError):
        # System packages have no RECORD file.
        return True
    files = (line.partition(",")[0] for line in record.splitlines())
    modules = (file for file in files if file.endswith(".py") and file.count("/") < 2)
    return all(os.path.exists(folder / module) for module in modules)


@dataclass(frozen=True)
class Environment:
    """The project's `.venv` and the pins it must hold."""

    folder: Path
    pins: dict[str, list[Pin]]

    @classmethod
    def of_project(cls) -> Environment:
        return cls(ROOT / ".venv", read_pins(Path(__file__).with_name("pins.txt")))

    @property
    def python(self) -> Path:
        return self.folder / "bin" / "python"

    @property
    def stamp(self) -> Path:
        return self.folder / "raftcoord-stamp.json"

    @property
    def sites(self) -> list[Path]:
        return list(self.folder.glob("lib/python*/site-packages"))

    def needed(self, group: str) -> list[Pin]:
        return [pin for section in GROUPS[group] for pin in self.pins.get(section, [])]

    def optional(self, group: str) -> list[list[Pin]]:
        return [self.pins.get(section, []) for section in OPTIONAL[group]]

    def wanted(self, group: str) -> set[Pin]:
        return set(self.needed(group)).union(*self.optional(group))

    def hash_of(self, group: str) -> str:
        import hashlib

        pins = self.wanted(group)
        return hashlib.sha256("\n".join(sorted(map(str, pins))).encode()).hexdigest()

    def stamps(self) -> dict[str, str]:
        try:
            stamps = json.loads(self.stamp.read_text(encoding="utf-8"))
        except (OSError, ValueError):
            return {}
        return stamps if isinstance(stamps, dict) else {}

    def complete(self, group: str) -> bool:
        return self.stamps().get(group) == self.hash_of(group) and os.access(self.python, os.X_OK)

    def is_running(self) -> bool:
        """Return whether this interpreter is the one in `.venv`."""
        try:
            return os.path.samefile(sys.prefix, self.folder)
        except OSError:
            return False

    def locate(self, group: str) -> Location:
        """Locate the group's packages: "here" (this interpreter), "there" (`.venv`) or
        "missing"."""
        inside = self.is_running()
        needed = {pin.marker for pin in self.needed(group)}
        present = installed(sys.path, only=needed)
        has_all = all(present.get(marker) for marker in needed)
        if has_all and (not inside or self.complete(group)):
            return "here"
        return "there" if not inside and self.complete(group) else "missing"

    def register_project(self) -> None:
        """Make the project importable in `.venv`, and install the `raftcoord` command there."""
        root = f"{self.folder.parent}\n"
        command = COMMAND.format(python=shlex.quote(str(self.python)))
        script = self.folder / "bin" / "raftcoord"
        # A read-only `.venv` is still usable.
        with contextlib.suppress(OSError):
            for site in self.sites:
                write_if_changed(site / "raftcoord-project.pth", root)
            # Keep a script that the user installed with pip.
            if not script.exists() or script.read_bytes().endswith(b' -m raftcoord "$@"\n'):
                write_if_changed(script, command)
                script.chmod(0o755)

    def reexec(self) -> None:
        """Re-execute the current command inside `.venv`, unless it already runs there."""
        if not self.is_running():
            # exec keeps the process id, the terminal and the parent.
            os.execv(self.python, [str(self.python), *sys.orig_argv[1:]])


def write_if_changed(file: Path, text: str) -> None:
    """Replace the file atomically if its content differs from `text`."""
    if file.exists() and file.read_text(encoding="utf-8") == text:
        return
    aside = file.with_name(f"{file.name}.{os.getpid()}.new")
    aside.write_text(text, encoding="utf-8")
    os.replace(aside, file)
