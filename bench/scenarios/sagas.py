"""Sagas per second. Each sample starts its own cluster, because sagas need callbacks enabled."""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from bench.scenarios.loads import Operation
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.systems.nodes import HOST, Node
from bench.systems.raftcoord import Raftcoord

CALLERS = 32


class CallbackRaftcoord(Raftcoord):
    """Nodes that may call participants on loopback."""

    def __init__(self, folder: Path) -> None:
        self._secret = folder / "callbacks.secret"
        callbacks = (
            f'[callbacks]\nallow = ["http://{HOST}:*/"]\nprivate = ["{HOST}/32"]\n'
            f'secret_file = "{self._secret}"\n'
        )
        super().__init__(folder, callbacks)

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        self._secret.write_text(secrets.token_hex(32), encoding="ascii")
        self._secret.chmod(0o600)
        return super()._prepare(ports)


class Sagas(Scenario):
    name = "sagas"
    title = "sagas of three steps through the Python client, with HTTP participants on loopback"
    unit = "sagas/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        operation = Operation("saga", CALLERS, client=True)
        measure = partial(operation.measure_in_new_cluster, plan, CallbackRaftcoord)
        yield Case(f"{CALLERS} at once", {"raftcoord": measure})
