"""The console follows its cluster when the leader is killed."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from raftcoord import __version__
from tests.cluster.harness import CALM, LocalCluster
from tests.console.browser import TIMEOUT, Window

expect.set_options(timeout=TIMEOUT)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Yield three real nodes that are not restarted when killed."""
    made = LocalCluster(tmp_path, fake=False)
    try:
        made.folder.mkdir()
        (made.folder / "settings.toml").write_text(CALM)
        made.up("--no-restart")
        yield made
    finally:
        made.close()


def test_pages_follow_when_the_leader_is_killed(
    window: Callable[..., Window], cluster: LocalCluster
) -> None:
    urls = {node["node"]: node["url"] for node in cluster.status()["nodes"]}
    first = cluster.status()["leader"]
    leader = next(node for node in urls if node != first)
    beside, at_leader, filtered = window().page, window().page, window().page
    filtered.goto(f"{urls[leader]}/#/locks?prefix=a%2F&sort=waiting")
    for page, node in ((beside, first), (at_leader, leader)):
        page.goto(urls[node])
        expect(page.get_by_role("heading", name="All is well")).to_be_visible()
        expect(page.locator(".node.leader")).to_contain_text(first)
        expect(page.locator(".node .version")).to_have_text([f"raftcoord {__version__}"] * 3)
    # Only the leader's page can transfer leadership.
    expect(at_leader.get_by_role("button", name=f"Make leader: {leader}")).to_be_disabled()
    beside.get_by_role("button", name=f"Make leader: {leader}").click()
    beside.get_by_role("dialog").get_by_role("button", name="Make leader").click()
    for page in (beside, at_leader):
        expect(page.locator(".node.leader")).to_contain_text(leader)

    # A page does not fail over while a dialog is open.
    at_leader.get_by_role("button", name=f"Hand over: {leader}").click()
    expect(filtered.get_by_text("No name has this prefix")).to_be_visible()
    expect(filtered.locator(".health")).to_have_text("Healthy")
    cluster.run("kill", leader)
    # Another node's page shows the new leader and the unreachable node.
    expect(beside.locator(".node.leader")).not_to_contain_text(leader)
    expect(beside.locator(".node.gone")).to_contain_text(leader)
    expect(beside.locator(".node.gone").get_by_role("button")).to_have_text(["Remove"])
    expect(beside.get_by_role("heading", name="Something is wrong")).to_be_visible()
    # The old leader's page reports the outage, then fails over to a reachable node.
    expect(at_leader.get_by_text(f"{leader} has not responded for")).to_be_visible()
    assert at_leader.url.startswith(urls[leader])
    at_leader.get_by_role("button", name="Cancel").click()
    expect(at_leader.get_by_text(f"{leader} did not respond, so")).to_be_visible()
    assert not at_leader.url.startswith(urls[leader])
    expect(at_leader.locator(".node.leader")).not_to_contain_text(leader)
    expect(at_leader).to_have_url(re.compile(r"/#/$"))
    expect(filtered.get_by_text(f"{leader} did not respond, so")).to_be_visible()
    expect(filtered).to_have_url(re.compile(r"/#/locks\?prefix=a%2F&sort=waiting$"))
    expect(filtered.locator(".health")).to_contain_text("problem")
    expect(filtered.locator(".trouble")).to_contain_text(leader)

    # An isolated node warns that its state may be stale.
    last = next(node for node in urls if node not in (leader, first))
    cluster.run("kill", last)
    expect(beside.get_by_role("heading", name="Cut off from the majority")).to_be_visible()
    beside.get_by_role("link", name="Locks", exact=True).click()
    expect(beside.get_by_text("This page shows its last known state")).to_be_visible()
    expect(beside.locator(".health")).to_have_text("Cut off")
