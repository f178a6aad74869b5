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

from raftcoord.local.data.layout import PEER_OFFSET, ClusterLayout, NodeLayout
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
        peer_offset: distance from each node's port to its peer port. It is fixed, because the
            nodes' data contains the members' addresses. The file omits the default.
    """

    cluster: str
    port: int
    stages: dict[str, Stage]
    wiping: bool = False
    restoring: bool = False
    secure: bool = False
    recovering: str | None = None
    format: int = FORMAT
    peer_offset: int = PEER_OFFSET

    @classmethod
    def fresh(cls, nodes: int, port: int, peers_port: int | None = None) -> State:
        stages: dict[str, Stage] = {f"n{number}": "new" for number in range(1, nodes + 1)}
        peer_offset = PEER_OFFSET if peers_port is None else peers_port - port
        return cls(new_name(), port, stages, peer_offset=peer_offset)

    @property
    def peers_port(self) -> int:
        """The first node's peer port."""
        return self.port + self.peer_offset

    def nodes(self, places: ClusterLayout) -> list[NodeLayout]:
        """Return the paths and addresses of the nodes."""
        count = len(self.stages)
        return places.nodes(count, self.port, secure=self.secure, peer_offset=self.peer_offset)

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
                and isinstance(raw.get("peer_offset", PEER_OFFSET), int)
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
        fields = asdict(self)
        if self.peer_offset == PEER_OFFSET:  # 0.8.0 rejects a file with this field
            del fields["peer_offset"]
        write_whole(file, json.dumps(fields, indent=1) + "\n")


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
