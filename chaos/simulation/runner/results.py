"""Results file with one JSON line per finished run, so that a campaign can be resumed.

A line is reused only if its seed, `code` (hash of the sources) and `kind` (hash of profile and
schedule) all match.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec import Struct

import chaos
import raftcoord
from chaos.history import Unreadable
from chaos.inputs import reading
from chaos.simulation.outcome import Outcome, Step
from chaos.simulation.profiles import Profile, replace

_HEX = 16
_BEGIN = b'{"line":"run",'


class Saved(Struct, frozen=True, forbid_unknown_fields=True, tag="run", tag_field="line"):
    """One line of the file. A valid run omits its schedule, which the seed regenerates."""

    code: str
    kind: str
    outcome: Outcome


def code_hash() -> str:
    """Hash the sources of the product and of the chaos tools."""
    digest = hashlib.sha256()
    for package in (raftcoord, chaos):
        root = Path(package.__path__[0])
        for file in sorted(root.rglob("*.py")):
            digest.update(f"{file.relative_to(root.parent).as_posix()}\0".encode())
            digest.update(hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()[:_HEX]


def kind_hash(profile: Profile, steps: Sequence[Step] | None) -> str:
    """Hash the profile and the explicit schedule, if any."""
    encoded = msgspec.json.encode((profile, steps), order="sorted")
    return hashlib.sha256(encoded).hexdigest()[:_HEX]


class Results:
    """An append-only results file, which is created if it is missing.

    Raises CannotRead if the file cannot be opened, and Unreadable for an invalid line.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self._code = code_hash()
        self._known: dict[tuple[str, int], Outcome] = {}
        with reading(file):
            if file.exists() and not file.is_file() and not file.is_dir():
                raise Unreadable(str(file), 1, "not a regular file")
            self._read()

    def _read(self) -> None:
        decoder = msgspec.json.Decoder(Saved)
        with self._file.open("a+b") as stream:
            stream.seek(0)
            for number, line in enumerate(stream, 1):
                begun = line.startswith(_BEGIN) or _BEGIN.startswith(line)
                if begun and not line.endswith(b"\n"):
                    # The writer was killed mid-line; that run will be repeated.
                    stream.truncate(stream.tell() - len(line))
                    return
                try:
                    saved = decoder.decode(line)
                except (msgspec.DecodeError, UnicodeDecodeError) as error:
                    reason = f"not a simulation result ({error})"
                    raise Unreadable(str(self._file), number, reason) from error
                if saved.code == self._code:
                    self._known[saved.kind, saved.outcome.seed] = saved.outcome

    def known(self, kind: str, seed: int) -> Outcome | None:
        """Return the seed's recorded outcome for the current code, if any."""
        return self._known.get((kind, seed))

    def add(self, kind: str, outcome: Outcome) -> None:
        """Append a run. Raises OSError."""
        kept = outcome if outcome.broken is not None else replace(outcome, steps=())
        with self._file.open("ab") as stream:
            stream.write(msgspec.json.encode(Saved(self._code, kind, kept)) + b"\n")
