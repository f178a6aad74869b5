"""Settings of a run."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from chaos.nemesis.fault import Fault
from chaos.nemesis.schedule import Step
from chaos.workloads import DEFAULT_WORKLOADS
from cluster.harness.connect import PLAINTEXT, ConnectOptions


@dataclass(frozen=True)
class Settings:
    """Settings of a run.

    Args:
        steps: the schedule; may be infinite.
        kinds: the schedule's fault classes by name.
        min_steps: steps to run even if `minutes` have passed, so that each kind runs once.
        folder: location of all output; must not contain a cluster.
        history: path of the history file.
        rate: maximum operations per second of all clients, excluding probes.
        minutes: no step starts after this time.
        seconds: no step starts if the longest round so far plus shutdown would exceed this time.
        patience: seconds within which a write must succeed and all nodes must be ready again.
        secure: use TLS between all processes and require credentials.
        namespaces: cut links in the kernel (`chaos.nemesis.network.namespaces`) instead of a proxy.
        name_prefix: see `chaos.workloads.driver.caller.Caller`.
        addresses: "host:port" of each node of an external cluster.
        connect: connection options for the external cluster.
    """

    steps: Iterable[Step]
    kinds: Mapping[str, type[Fault]]
    seed: int
    folder: Path
    history: Path
    min_steps: int = 0
    clients: int = 6
    workloads: tuple[str, ...] = DEFAULT_WORKLOADS
    rate: float = 300.0
    port: int | None = None
    minutes: float | None = None
    seconds: float | None = None
    patience: float = 60.0
    secure: bool = False
    namespaces: bool = False
    name_prefix: str = ""
    addresses: tuple[str, ...] = ()
    connect: ConnectOptions = PLAINTEXT
