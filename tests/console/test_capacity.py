"""The console's page about the memory budget, in a real browser."""

from playwright.sync_api import expect

from raftcoord.testing import MemoryCluster
from tests.console.helpers import HOSTILE, Caller, Open, sign_in, visit
from tests.server.routes.helpers import feature, overfill


def test_operator_changes_a_limit(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    api = Caller(raftcoord_cluster)
    api("POST", "once", HOSTILE, "1", body={"owner": "a"})
    page = visit(window(), raftcoord_cluster, "capacity")
    row = page.get_by_role("row", name="Slots")
    expect(row).to_contain_text(HOSTILE.replace("\u202e", "\\u202e"))
    page.get_by_role("button", name="Change limit: Slots").click()
    page.get_by_role("textbox").fill("3 MiB")
    page.keyboard.press("Enter")
    expect(page.get_by_role("status")).to_have_text("The setting was changed.")
    expect(page.get_by_role("dialog")).to_be_hidden()
    expect(row).to_contain_text("3 MiB")
    page.get_by_role("button", name="Turn on shrinking").click()
    page.get_by_role("dialog").get_by_role("button", name="Turn on shrinking").click()
    expect(page.locator("main")).to_contain_text("transactions shrink when space is short")
    view = api("GET", "budget")
    assert (feature(view, "slots")["limit"], view["shrink"]) == (3 << 20, True)
    page.set_viewport_size({"width": 360, "height": 740})
    assert page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0


def test_zero_removes_a_limit_with_a_warning(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    page = visit(window(), raftcoord_cluster, "capacity")
    page.get_by_role("button", name="Change limit: Slots").click()
    page.get_by_role("textbox").fill("0")
    page.keyboard.press("Enter")
    expect(page.get_by_role("status")).to_contain_text("Slots: 0 removes the limit")


def test_a_change_names_every_exceeded_limit(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    raftcoord_cluster.do(overfill)
    page = visit(window(), raftcoord_cluster, "capacity")
    page.get_by_role("button", name="Change limit: Slots").click()
    page.get_by_role("textbox").fill("3 MiB")
    page.keyboard.press("Enter")
    expect(page.get_by_role("status")).to_contain_text(": the limit is now below the 1.")


def test_shortage_is_shown_in_chinese(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    raftcoord_cluster.do(overfill)
    page = visit(window(locale="zh-CN"), raftcoord_cluster, "capacity")
    expect(page.locator(".problems")).to_contain_text("锁与选举已占用其空间的 100%")


def test_identity_with_a_leak_is_named(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    begun = Caller(raftcoord_cluster)("POST", "access:begin", body={"identity": "shop"})
    shop = Caller(raftcoord_cluster, begun["credential"])
    shop("POST", "budget", body={"keys": "1MiB"})
    for name in "abcd":
        shop("PUT", "keys", name, body={"value": "x" * 220_000})
    page = window().page
    page.goto(f"http://{raftcoord_cluster.address}/#/capacity")
    sign_in(page, begun["credential"])
    expect(page.get_by_role("table", name="Largest identities")).to_contain_text("shop")
    expect(page.locator(".budget .problems")).to_contain_text("identity shop holds 83 %")
