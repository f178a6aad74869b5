"""The default retention of `Client.once`, also with the nodes of an older version."""

import pytest

from raftcoord.client import Client, Malformed, UpgradeUnfinished
from raftcoord.testing import MemoryCluster


def test_old_node_keeps_a_week(
    cluster: MemoryCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.server.routes.once.period_retention", lambda _: None)
    assert client.once("report", slot="2027-W05")
    cluster.advance(7 * 86_400)
    assert not client.once("report", slot="2027-W05")


def test_old_nodes_rejection_names_the_remedy(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reject(*_: object) -> None:
        raise Malformed("retention is too long", field="retention", allowed="30 days")

    monkeypatch.setattr("raftcoord.server.routes.once.ClaimSlot", reject)
    with pytest.raises(UpgradeUnfinished, match="upgrade all nodes"):
        client.once("report", slot="2027-01")
    with pytest.raises(Malformed):
        client.once("report", slot="2027-01", retention=40 * 86_400)
