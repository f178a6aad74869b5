"""Outcomes, times of day, folders, slots and phones, in a real browser."""

from datetime import UTC, datetime

from playwright.sync_api import expect

from raftcoord.testing import MemoryCluster
from tests.console.helpers import HOSTILE, Caller, Open, check_layout, visit
from tests.server.operations.stuck_sagas import ERROR, stuck_sagas

ESCAPED = HOSTILE.replace("\u202e", "\\u202e")


def test_an_undone_saga_is_found_by_outcome(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    api = Caller(raftcoord_cluster)
    for key, vote in (("paid", "commit"), ("refused", "abort")):
        begin = {"participants": ["a"], "timeout": 600, "ask": "in_order", "decide": "auto"}
        saga = str(api("POST", "transactions", body={**begin, "key": key})["id"])
        api("POST", "transactions", saga, "votes", body={"participant": "a", "vote": vote})
        api("POST", "transactions", saga, "acks", body={"participant": "a"})
    page = visit(window(), raftcoord_cluster, "transactions")
    page.get_by_role("navigation", name="Outcome").get_by_text("commit").click()
    expect(page.locator("td.main")).to_have_text(["paid"])
    page.get_by_role("navigation", name="State").get_by_text("aborted").click()
    page.get_by_role("link", name="Show all with the outcome abort").click()
    expect(page.locator("td.main")).to_have_text(["refused"])


def test_a_phone_shows_failures_holders_and_local_times(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    raftcoord_cluster.do(stuck_sagas)
    Caller(raftcoord_cluster).acquire("orders")
    phone = window(viewport={"width": 360, "height": 740}, timezone_id="Asia/Shanghai")
    phone.page.clock.set_fixed_time(datetime(2026, 11, 24, 6, 5, 50, tzinfo=UTC))
    page = visit(phone, raftcoord_cluster, "transactions")
    row = page.get_by_role("row", name="order/open")
    expect(row.locator(".badge.ill")).to_have_text("open: failing")
    expect(row.get_by_text(ERROR)).to_be_in_viewport(ratio=1)
    expect(row.locator("time")).to_have_text("≤Nov 22, 14:05")
    page.get_by_role("link", name="Locks", exact=True).click()
    expect(page.get_by_title("worker-1")).to_be_in_viewport(ratio=1)
    expect(page.locator("td time")).to_contain_text("14:05:")


def test_keys_have_folders_and_previews(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    api = Caller(raftcoord_cluster)
    for key, value in {f"app/{HOSTILE}/a": HOSTILE, "app/long": "x" * 999}.items():
        api("PUT", "keys", key, body={"value": value})
    api("PUT", "keys", "blob", body={"data": "/w=="})
    page = visit(window(), raftcoord_cluster, "keys")
    names, values = page.locator("td.main"), page.locator("td.text")
    expect(names).to_have_text(["app/", "blob"])
    expect(values).to_have_text(["", "binary"])
    names.first.get_by_role("link").click()
    expect(names).to_have_text([f"{ESCAPED}/", "long"])
    expect(values.last).to_have_text(f'"{"x" * 119}…')
    names.first.get_by_role("link").click()
    expect(values).to_have_text([f'"{ESCAPED}"'])
    check_layout(page)
    page.get_by_role("navigation", name="Path").get_by_role("link", name="app/").click()
    expect(names).to_have_count(2)
    page.get_by_role("link", name="Flat list").click()
    expect(names).to_have_text([f"app/{ESCAPED}/a", "app/long"])


def test_slots_are_shown_by_name_last_first(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    api = Caller(raftcoord_cluster)
    page = visit(window(), raftcoord_cluster)
    page.get_by_role("link", name="Slots", exact=True).click()
    expect(page.get_by_text("No slot is claimed")).to_be_visible()
    for n in range(52):
        api("POST", "once", f"a/{HOSTILE}", f"run-{n:02}", body={"owner": HOSTILE})
    api("POST", "once", "backup", "sunday", body={"owner": "w"})
    expect(page.locator("td.text")).to_have_text(["run-51", ESCAPED, "sunday", "w"])
    check_layout(page)
    page.locator("td a").first.click()
    expect(page.locator("td.main").first).to_have_text("run-51")
    check_layout(page)
    page.get_by_role("button", name="Next").click()
    expect(page.locator("td.main")).to_have_text(["run-01", "run-00"])
    page.locator("a.back").click()
    page.get_by_role("link", name="backup").click()
    expect(page.locator("td.main")).to_have_text(["sunday"])
