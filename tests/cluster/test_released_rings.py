"""The Python client's ring members and readers with the nodes of the latest release."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from raftcoord.client import Client
from raftcoord.local.commands.up import PROGRAM
from tests.client.helpers import agree
from tests.cluster.harness import LocalCluster, wait_for
from tests.cluster.helpers import BUILD
from tests.released import LATEST, released_build


@pytest.mark.slow
def test_members_hand_over_keys_through_released_nodes(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, fake=False)
    cluster.environment[PROGRAM] = shlex.join([*BUILD, str(released_build(LATEST))])
    try:
        cluster.up()
        with Client([f"127.0.0.1:{cluster.port + number}" for number in range(3)]) as client:
            ring = client.ring("r")
            ring.configure(handoff=True)
            members = {name: ring.join(name) for name in "abc"}
            wait_for(lambda: agree(ring, members), "three members to share the keys")
            members.pop("b").leave()
            assert list(ring.members()) == ["a", "c"]
            wait_for(lambda: agree(ring, members), "two members to share the keys")
    finally:
        cluster.close()
