"""The default retention of `Client.once`, also with the nodes of an older version."""

import pytest

from raftcoord.client import Client, Malformed, UpgradeUnfinished
from raftcoord.testing import MemoryCluster


def test_old_node_keeps_a_week(
    raftcoord_cluster: MemoryCluster, raftcoord_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.routes.once.period_retention", lambda _: None)
    assert raftcoord_client.once("report", slot="2027-W05")
    raftcoord_cluster.advance(7 * 86_400)
    assert not raftcoord_client.once("report", slot="2027-W05")


def test_old_nodes_rejection_names_the_remedy(
    raftcoord_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reject(*_: object) -> None:
        raise Malformed("retention is too long", field="retention", allowed="30 days")

    monkeypatch.setattr("raftcoord.server.routes.once.ClaimSlot", reject)
    with pytest.raises(UpgradeUnfinished, match="upgrade all nodes"):
        raftcoord_client.once("report", slot="2027-01")
    with pytest.raises(Malformed):
        raftcoord_client.once("report", slot="2027-01", retention=40 * 86_400)
