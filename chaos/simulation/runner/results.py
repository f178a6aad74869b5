"""Results file with one JSON line per finished run, so that a campaign can be resumed.

A line is reused only if its seed, `code` (hash of the sources) and `kind` (hash of profile and
schedule) all match.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec import Struct

import raftcoord
from chaos.history import Unreadable
from chaos.inputs import reading
from chaos.simulation.outcome import Outcome, Step
from chaos.simulation.profiles import Profile, replace

_HEX = 16
_CHAOS = ("history.py", "checkers", "simulation", "workloads")
"""The parts of `chaos` that affect a run."""
_BEGIN = b'{"line":"run",'


class Saved(Struct, frozen=True, forbid_unknown_fields=True, tag="run", tag_field="line"):
    """One line of the file. A valid run omits its schedule, which the seed regenerates."""

    code: str
    kind: str
    outcome: Outcome


def code_hash() -> str:
    """Hash all sources that affect a run."""
    digest = hashlib.sha256()
    product, chaos = Path(raftcoord.__file__).parent, Path(__file__).parents[2]
    for root in (product, *(chaos / name for name in _CHAOS)):
        for file in sorted(root.rglob("*.py")) if root.is_dir() else [root]:
            digest.update(f"{file.relative_to(root.parent).as_posix()}\0".encode())
            digest.update(hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()[:_HEX]


def kind_hash(profile: Profile, steps: Sequence[Step] | None) -> str:
    """Hash the profile and the explicit schedule, if any."""
    encoded = msgspec.json.encode((profile, steps), order="sorted")
    return hashlib.sha256(encoded).hexdigest()[:_HEX]


class Results:
    """An append-only results file. If `file` is None, nothing is stored.

    Raises CannotRead if the file cannot be opened, and Unreadable for an invalid line.
    """

    def __init__(self, file: Path | None) -> None:
        self._code = code_hash() if file is not None else ""
        self._known: dict[tuple[str, int], Outcome] = {}
        self._fd: int | None = None
        if file is not None:
            with reading(file):
                self._open(file)

    def _open(self, file: Path) -> None:
        self._fd = os.open(file, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)
        try:
            if not stat.S_ISREG(os.fstat(self._fd).st_mode):
                raise Unreadable(str(file), 1, "not a regular file")
            self._read(file, self._fd)
        except BaseException:
            self.close()
            raise

    def _read(self, file: Path, fd: int) -> None:
        decoder = msgspec.json.Decoder(Saved)
        whole = 0
        with file.open("rb") as stream:
            for number, line in enumerate(stream, 1):
                begun = line.startswith(_BEGIN) or _BEGIN.startswith(line)
                if begun and not line.endswith(b"\n"):
                    # The writer was killed mid-line; that run will be repeated.
                    os.ftruncate(fd, whole)
                    return
                whole += len(line)
                try:
                    saved = decoder.decode(line)
                except (msgspec.DecodeError, UnicodeDecodeError) as error:
                    reason = f"not a simulation result ({error})"
                    raise Unreadable(str(file), number, reason) from error
                if saved.code == self._code:
                    self._known[saved.kind, saved.outcome.seed] = saved.outcome

    def known(self, kind: str, seed: int) -> Outcome | None:
        """Return the seed's recorded outcome for the current code, if any."""
        return self._known.get((kind, seed))

    def add(self, kind: str, outcome: Outcome) -> None:
        """Append a run. Raises OSError."""
        if self._fd is not None:
            kept = outcome if outcome.broken is not None else replace(outcome, steps=())
            line = msgspec.json.encode(Saved(self._code, kind, kept)) + b"\n"
            os.write(self._fd, line)

    def close(self) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None
