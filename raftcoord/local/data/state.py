"""Persistent state of a local cluster: `state.json`.

A node that had data may have voted and acknowledged entries, so it must never restart empty. Each
node is therefore initialized once, and each stage is on disk before the next step:

    new      never started; its folder does not exist
    begun    its folder exists, and it may have been started with --init
    made     its folder has contained data; it is never initialized again
    joining  started empty by `rejoin`, and not a voter yet

After a crash between two steps, the folder resolves the doubt: `begun` with an empty folder means
that the node never wrote anything.
"""

from __future__ import annotations

import json
import os
import secrets
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from raftcoord.local.errors import ClusterError
from raftcoord.shared import system

Stage = Literal["new", "begun", "made", "joining"]
STAGES: tuple[Stage, ...] = ("new", "begun", "made", "joining")
FORMAT = 1


@dataclass
class State:
    """Contents of `state.json`.

    Attributes:
        cluster: a random id, so that nodes of different local clusters reject each other.
        port: the first node's port. It is fixed, so that `up --port` cannot confuse two clusters.
        stages: the stage of each node, in node order.
        restoring: set until all nodes have restored the backup, so that none starts empty.
        secure: whether the nodes use TLS.
        recovering: the surviving node, while a recovery is in progress.
    """

    cluster: str
    port: int
    stages: dict[str, Stage]
    wiping: bool = False
    restoring: bool = False
    secure: bool = False
    recovering: str | None = None
    format: int = FORMAT

    @classmethod
    def fresh(cls, nodes: int, port: int) -> State:
        stages: dict[str, Stage] = {f"n{number}": "new" for number in range(1, nodes + 1)}
        return cls(new_name(), port, stages)

    @classmethod
    def read(cls, file: Path) -> State | None:
        """Read the state. Return None if the file is missing; raise ClusterError if it is
        invalid."""
        try:
            text = file.read_text(encoding="utf-8")
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            raise ClusterError(f"{file} cannot be read: {error}") from error
        try:
            raw = json.loads(text)
            stages = raw["stages"]
            known = (
                raw["format"] == FORMAT
                and isinstance(raw["cluster"], str)
                and isinstance(raw["port"], int)
                and list(stages) == [f"n{number}" for number in range(1, len(stages) + 1)] != []
                and set(stages.values()) <= set(STAGES)
            )
            state = cls(**raw)
        except (ValueError, TypeError, KeyError, AttributeError):
            known = False
        if not known:
            raise ClusterError(
                f"{file} is damaged or of another version; put it back from a copy, or remove the"
                " folder to start empty"
            )
        return state

    def write(self, file: Path) -> None:
        write_whole(file, json.dumps(asdict(self), indent=1) + "\n")


def new_name() -> str:
    """Return a random cluster id."""
    return f"local-{secrets.token_hex(4)}"


def write_whole(file: Path, text: str) -> None:
    """Replace a file atomically and durably."""
    aside = file.with_name(file.name + ".new")
    with open(aside, "w", encoding="utf-8", opener=lambda p, f: os.open(p, f, 0o600)) as out:
        out.write(text)
        out.flush()
        system.sync(out.fileno())
    os.replace(aside, file)
    system.sync_folder(file.parent)
