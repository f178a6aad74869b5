"""A cluster that starts as if it had served the mix for longer than any retention.

One state machine applies the commands of the last day in virtual time. Its snapshot becomes the
initial data of all nodes, so the records expire during the run at the rate at which they arrive.
"""

from __future__ import annotations

import gc
import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from uuid import uuid4

from bench.errors import BenchError
from bench.load.participants import STEPS
from bench.scenarios.sagas import CallbackRaftcoord
from bench.scenarios.steady import mix
from bench.systems.nodes import HOST, Node
from raftcoord import commands as c
from raftcoord.consensus.bootstrap.backups import make_data
from raftcoord.consensus.environment import RealEnvironment
from raftcoord.errors import RaftcoordError
from raftcoord.machine import Machine
from raftcoord.server.config.config import load
from raftcoord.server.process import node_settings

FIRST_NUMBER = 10**9
"""Start of the numbers in names, above all that the traffic uses."""


class Preload:
    """State machine that is filled with the steady state.

    Args:
        scale: factor for the rates.
    """

    def __init__(self, scale: float) -> None:
        self.machine = Machine()
        self._scale = scale
        self._seq = 0
        self._time = 0
        self._apply([c.RaiseLevel(c.LEVELS.highest), c.FoundCluster(0)], is_batch=False)

    def fill(self) -> None:
        """Apply the commands, second by second. Raises BenchError if one is rejected."""
        longest = max(mix.RETENTIONS.values())
        work = {"keys": self._keys, "slots": self._slots, "sagas": self._sagas}
        for second in range(longest // 1000):
            self._time = second * 1000
            for kind in mix.KINDS:
                if longest - self._time <= mix.RETENTIONS[kind]:
                    rate = mix.RATES[kind] * self._scale
                    first, end = (FIRST_NUMBER + int(rate * at) for at in (second, second + 1))
                    work[kind](range(first, end))

    def _keys(self, numbers: range) -> None:
        names = [mix.lock_name(number) for number in numbers if number % 2]
        acquires = [c.AcquireLock(name, mix.OWNER, ttl=mix.LOCK_TTL * 1000) for name in names]
        grants = self._apply(acquires, is_keyed=True)
        self._apply([c.ReleaseLock(it.name, it.owner, it.token) for it in grants], is_keyed=True)

    def _slots(self, numbers: range) -> None:
        retention = mix.RETENTIONS["slots"]
        self._apply(
            [c.ClaimSlot(mix.SLOT_NAME, mix.slot(it), mix.OWNER, retention) for it in numbers]
        )

    def _sagas(self, numbers: range) -> None:
        urls = {step: f"http://{HOST}:1/{step}" for step in STEPS}
        begun = self._apply(
            [
                c.BeginTransaction(
                    STEPS,
                    60_000,
                    "auto",
                    meta=mix.saga_meta(number),
                    callbacks=urls,
                    key=mix.saga_key(number),
                    ask="in_order",
                    nonce=uuid4().int >> 72,
                )
                for number in numbers
            ]
        )
        report = c.AttemptReport(200)
        for step in STEPS:
            self._apply([c.VoteTransaction(it.id, {step: "commit"}, None, report) for it in begun])

    def _apply(
        self, commands: Sequence[c.Command], *, is_keyed: bool = False, is_batch: bool = True
    ) -> list[Any]:
        """Apply the commands as one batch or one by one, and return their replies."""
        level, low = self.machine.level, self._seq + 1
        parts = [
            c.Part(seq, one, "", c.LEVELS.version(one, level), _key(one) if is_keyed else None)
            for seq, one in enumerate(commands, low)
        ]
        self._seq += len(parts) + 1
        batch = c.Envelope("preload", 1, self._seq, low, "", c.Batch(tuple(parts)))
        envelopes = [batch] if is_batch and parts else batch.split()
        replies = []
        for envelope in envelopes:
            index = self.machine.applied + 1
            applied = self.machine.apply(index, 1, self._time, c.encode(envelope))
            replies += [one.reply for one in applied.each()]
        for reply in replies:
            if isinstance(reply, RaftcoordError):
                raise BenchError(f"the steady state does not fit: {reply}")
        return replies


def _key(command: c.Command) -> c.Key:
    return c.keyed(str(uuid4()), command)


class PreloadedRaftcoord(CallbackRaftcoord):
    """Nodes with default settings that start with the steady state.

    Args:
        scale: factor for the rates.

    Attributes:
        records: number of preloaded records of each kind.
    """

    def __init__(self, folder: Path, scale: float) -> None:
        super().__init__(folder)
        self.scale = scale
        self.records: dict[str, int] = {}

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        nodes = super()._prepare(ports)
        configs = [str(self.folder / f"{node.child.name}.toml") for node in nodes]
        # Its own process returns the memory and the locks on the data folders.
        command = [sys.executable, "-m", __name__, str(self.scale), *configs]
        done = subprocess.run(command, cwd=self.source, capture_output=True, text=True, check=False)
        if done.returncode:
            raise BenchError(f"the preload failed:\n{done.stderr}")
        self.records = json.loads(done.stdout)
        for node in nodes:
            node.child.command = self._command(node.child.name)
        return nodes


def write_data(scale: float, configs: Sequence[str]) -> dict[str, int]:
    """Create the data of the nodes with these configuration files. Return the record counts."""
    preload = Preload(scale)
    preload.fill()
    machine = preload.machine
    chunks, index, clock = list(machine.pack()), machine.applied, machine.clock
    for config in configs:
        settings = node_settings(load(config, {}), "normal")
        make_data(RealEnvironment(), settings, chunks, index=index, clock=clock, birth=1)
    return {
        "keys": len(machine.idempotency_keys.table),
        "slots": len(machine.once.table),
        "sagas": machine.transactions.count()["over"],
    }


if __name__ == "__main__":
    gc.disable()  # the state has no cycles
    print(json.dumps(write_data(float(sys.argv[1]), sys.argv[2:])))
