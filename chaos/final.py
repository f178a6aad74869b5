"""The last round: when the load is over, everything that can be read is read through every node."""

from __future__ import annotations

import time

from chaos.nemesis.members import Members
from chaos.workloads.driver import final_reads as everything
from chaos.workloads.driver.agent import Agent, drive

QUIET = 0.5
"""Seconds without a new revision after which the cluster counts as idle."""


def wait_until_idle(nodes: Members, seconds: float) -> bool:
    """Wait until all nodes are ready and stay at the same revision.

    Leases expire meanwhile, and each expiry adds a log entry.
    """
    until = time.monotonic() + seconds
    resting: int | None = None
    since = 0.0
    while time.monotonic() < until:
        status = [nodes.status(node) for node in nodes.ids]
        revisions = {each.revision for each in status if each is not None and each.ready}
        ready = all(each is not None and each.ready for each in status)
        if not ready or len(revisions) != 1 or revisions != {resting}:
            resting = revisions.pop() if ready and len(revisions) == 1 else None
            since = time.monotonic()
        elif time.monotonic() - since >= QUIET:
            return True
        time.sleep(0.05)
    return False


def read_everything(agent: Agent) -> bool:
    """Read all through all nodes; whether each question got its answers at one revision."""
    return drive(everything.read_everything(agent))
