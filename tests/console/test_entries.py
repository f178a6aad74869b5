"""The console's lists, the pages of their entries, and the links between them.

The tests share one browser and one cluster, so each uses names of its own.
"""

import re
from collections.abc import Iterator
from urllib.parse import quote

import pytest
from playwright.sync_api import Page, expect

from raftcoord.commands import AcquireLock, Envelope, encode
from raftcoord.testing import MemoryCluster
from raftcoord.testing.server import InMemoryServer
from tests.console.helpers import HOSTILE, Caller, Open, check_layout, visit

OWNER = "worker-7.prod.example.internal/c2e93cdda94b5079/15"
AWKWARD = "a/50%25 #1?x=y&z+ 订单"
JOBS = 53


@pytest.fixture(scope="module")
def cluster() -> Iterator[MemoryCluster]:
    """Yield a cluster with locks job/00, the oldest, to job/52, which has the most waiters."""

    def fill(server: InMemoryServer) -> None:
        names = [f"job/{number:02}" for number in (*range(JOBS), 7, 52, 52)]
        for number, name in enumerate(names, 1):
            command = AcquireLock(name, f"{OWNER}{number}", ttl=3_000_000, wait=300_000)
            server.node.append(encode(Envelope("test", 1, number, 0, "", command)))
            server.node.advance(1_000)

    with MemoryCluster() as made:
        made.do(fill)
        yield made


@pytest.fixture
def api(cluster: MemoryCluster) -> Caller:
    return Caller(cluster)


def new_session(api: Caller) -> int:
    return api("POST", "sessions", body={"ttl": 600})["id"]


def confirm(page: Page, verb: str, target: object) -> None:
    page.get_by_role("button", name=f"{verb}: {target}").click()
    page.get_by_role("dialog").get_by_role("button", name=verb).click()


def test_session_links_to_its_holdings_and_ends_them(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    session = new_session(api)
    holder = {"owner": OWNER, "session": session}
    api("POST", "locks", AWKWARD, "acquire", body=holder)
    api("POST", "elections", AWKWARD, "campaign", body=holder)
    api("PUT", "rings", AWKWARD, "members", OWNER, body={"session": session})
    api("PUT", "keys", AWKWARD, body={"value": 1, "session": session})
    begin = {"participants": ["a"], "timeout": 600, "session": session}
    transaction = api("POST", "transactions", body=begin)["id"]
    page = visit(window(), cluster, "locks")
    page.get_by_role("row", name=AWKWARD).get_by_role("link", name=OWNER).click()
    title = page.get_by_role("heading", level=1)
    links = page.get_by_role("table", name="What it holds").get_by_role("link")
    expect(links).to_have_text([AWKWARD] * 3 + [str(transaction), AWKWARD])
    for place, section in enumerate(("locks", "elections", "rings", "transactions", "keys")):
        links.nth(place).click()
        expect(page).to_have_url(re.compile(f"#/{section}/"))
        expect(title).to_be_focused()
        if section == "locks":
            page.reload()
        expect(title).to_contain_text(str(transaction) if section == "transactions" else AWKWARD)
        page.locator("main").get_by_role("link", name=str(session), exact=True).click()
        expect(title).to_have_text(f"Session {session}")
    confirm(page, "End session", session)
    expect(page.locator("main")).to_contain_text("has ended")
    assert api("GET", "locks", AWKWARD)["holders"] == []
    page.go_back()
    expect(page.locator("main")).to_contain_text("key does not exist")
    page.go_forward()
    expect(title).to_have_text(f"Session {session}")


def test_page_of_a_missing_entry_says_so_and_stays_live(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    opened = window()
    for address, text in (
        ("elections/none", "no leader"),
        ("rings/none", "ring does not exist"),
        ("transactions/999", "no record"),
        ("transactions/abc", "'abc'"),
        ("sessions/999", "never existed"),
        ("locks/typed/by hand/50%", "No client holds"),
    ):
        page = visit(opened, cluster, address)
        expect(page.locator("main")).to_contain_text(text)
    api.acquire("typed/by hand/50%", OWNER)
    expect(page.get_by_role("table", name="Holders")).to_contain_text(OWNER)


def test_sorting_covers_all_pages_and_survives_a_reload(
    window: Open, cluster: MemoryCluster
) -> None:
    page = visit(window(), cluster, "locks")
    names = page.locator("td:first-child a")
    page.get_by_label("Prefix").fill("job/")
    page.get_by_role("button", name="Waiting").click()
    expect(names.first).to_have_text("job/52")
    expect(page.get_by_role("button", name="Waiting")).to_be_focused()
    page.reload()
    expect(names.nth(1)).to_have_text("job/07")
    expect(page.get_by_label("Prefix")).to_have_value("job/")
    expect(page.locator("[aria-sort=descending]")).to_have_text("Waiting")
    for first in ("job/00", "job/52"):
        page.get_by_role("button", name="Held for").click()
        expect(names.first).to_have_text(first)
    page.get_by_role("button", name="Next").click()
    expect(names).to_have_text(["job/02", "job/01", "job/00"])
    expect(page.get_by_role("button", name="Next")).to_be_focused()
    names.nth(1).click()
    page.locator("main").get_by_role("link", name="Locks").click()
    expect(names).to_have_text(["job/02", "job/01", "job/00"])
    expect(names.nth(1)).to_be_focused()


def test_each_lock_takes_one_line_or_two_on_a_phone(window: Open, cluster: MemoryCluster) -> None:
    page = visit(window(), cluster, "locks?prefix=job/")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(50)
    expect(rows.first.get_by_title(f"{OWNER}1")).to_be_visible()
    for width, height in ((1200, 42), (800, 42), (360, 60)):
        page.set_viewport_size({"width": width, "height": 740})
        assert max(rows.evaluate_all("rows => rows.map(row => row.offsetHeight)")) < height


def test_each_token_stands_beside_its_holder(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    tokens = {
        owner: api("POST", "locks", "pool", "acquire", body={"owner": owner, "ttl": 99, "limit": 3})
        for owner in (f"{OWNER}/" * 4, "b")
    }
    page = visit(window(), cluster, "locks?prefix=pool")
    expect(page.get_by_role("row", name="pool")).to_contain_text("2 holders")
    page.get_by_role("link", name="pool").click()
    for place, (owner, grant) in enumerate(tokens.items(), 1):
        cells = page.get_by_role("table", name="Holders").get_by_role("row").nth(place)
        expect(cells.get_by_role("cell").first).to_contain_text(owner)
        expect(cells.get_by_role("cell").nth(1)).to_have_text(str(grant["token"]))
    confirm(page, "Release", "pool")
    expect(page.locator("main")).to_contain_text("No client holds")


def test_focus_stays_in_place_when_rows_come_and_go(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    for name in "bcde":
        api.acquire(f"focus/{name}")
    page = visit(window(), cluster, "locks?prefix=focus/")
    confirm(page, "Release", "focus/c")
    expect(page.get_by_role("button", name="Release: focus/d")).to_be_focused()
    api.acquire("focus/a")
    expect(page.get_by_role("row", name="focus/a")).to_be_visible()
    expect(page.get_by_role("button", name="Release: focus/d")).to_be_focused()
    # The row disappears behind the open dialog.
    page.keyboard.press("Enter")
    api("DELETE", "locks", "focus/d")
    expect(page.locator("tbody tr")).to_have_count(3)
    page.keyboard.press("Escape")
    expect(page.get_by_role("button", name="Release: focus/e")).to_be_focused()


@pytest.mark.parametrize(
    ("section", "take", "verb"),
    [("locks", "acquire", "Release"), ("elections", "campaign", "Depose")],
)
def test_confirmation_spares_a_holder_that_came_after_the_dialog_opened(
    window: Open, cluster: MemoryCluster, api: Caller, section: str, take: str, verb: str
) -> None:
    api("POST", section, "turn", take, body={"owner": "first", "ttl": 600})
    page = visit(window(), cluster, f"{section}/turn")
    button, dialog = page.get_by_role("button", name=f"{verb}: turn"), page.get_by_role("dialog")
    button.click()
    api("DELETE", section, "turn")
    api("POST", section, "turn", take, body={"owner": "second", "ttl": 600})
    dialog.get_by_role("button", name=verb).click()
    expect(dialog).to_be_hidden()
    assert "second" in str(holders_of(api, section, "turn"))
    expect(page.get_by_role("status")).to_contain_text("Nothing was changed")
    expect(page.locator("main")).to_contain_text("second")
    confirm(page, verb, "turn")
    expect(dialog).to_be_hidden()
    assert not holders_of(api, section, "turn")


def test_lock_with_more_holders_than_the_list_shows_is_released_whole(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    for owner in range(20):
        shared = {"owner": f"reader-{owner}", "ttl": 600, "mode": "shared"}
        api("POST", "locks", "crowd", "acquire", body=shared)
    page = visit(window(), cluster, "locks?prefix=crowd")
    confirm(page, "Release", "crowd")
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert not holders_of(api, "locks", "crowd")


def holders_of(api: Caller, section: str, name: str) -> object:
    return api("GET", section, name)["holders" if section == "locks" else "leader"]


def test_saga_shows_its_steps_in_order_with_each_error(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    """JavaScript would put the numeric names first."""
    names = ["stock", "10", "2", "mail"]
    begin = {"participants": names, "timeout": 600, "ask": "in_order", "decide": "auto"}
    saga = str(api("POST", "transactions", body=begin)["id"])

    def report(what: str, participant: str, **fields: str) -> None:
        api("POST", "transactions", saga, what, body={"participant": participant, **fields})

    report("votes", "stock", vote="commit")
    for error in ("card timeout", "card declined"):
        report("failures", "10", error=error)
    page = visit(window(), cluster, f"transactions/{saga}")
    steps = page.locator(".timeline > li")
    expect(steps.locator("h3 .name")).to_have_text(names)
    expect(steps.locator(".badge")).to_have_text(["done", "failing", "not started", "not started"])
    expect(steps.nth(1).get_by_role("listitem")).to_contain_text(["card timeout", "card declined"])
    report("votes", "10", vote="commit")
    report("votes", "2", vote="abort")
    report("acks", "10")
    report("failures", "stock", error="shelf locked", decision="abort")
    expect(steps.first).to_contain_text(re.compile("undo failed.*shelf locked"))
    badges = steps.locator(".badge")
    expect(badges).to_have_text(["undo failing", "undone", "refused", "not started"])
    page = visit(window(), cluster, "transactions")
    page.get_by_role("navigation", name="State").get_by_text("undoing").click()
    page.reload()
    expect(page.get_by_role("row", name="undo stock: shelf locked")).to_be_visible()


def test_ring_shows_who_owes_a_handoff_until_it_is_acknowledged(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    ring, old = "shards/eu", new_session(api)
    api("PUT", "rings", ring, body={"handoff": True, "virtual_nodes": 32})
    api("PUT", "rings", ring, "members", OWNER, body={"session": old})
    joined = api("PUT", "rings", ring, "members", "new", body={"session": new_session(api)})
    moving = api("GET", "rings", ring, "shares")["moving"]
    page = visit(window(), cluster, "rings")
    expect(page.get_by_role("row", name=ring)).to_contain_text(f"{moving['share']:.0%}")
    page.get_by_role("link", name=ring).click()
    owed = page.get_by_role("table", name="Pending handoffs").locator("tbody tr")
    expect(owed).to_contain_text([OWNER])
    expect(owed.get_by_role("link")).to_have_attribute("href", f"#/sessions/{old}")
    page.get_by_role("button", name="Show all").click()
    ranges = page.get_by_role("table", name="Ranges without an owner").locator("tbody tr")
    expect(ranges).to_contain_text([one["first"][:8] for one in moving["ranges"]])
    assert page.url.endswith(quote(ring, safe=""))
    ack = {"version": joined["version"], "session": old}
    api("POST", "rings", ring, "members", OWNER, "ack", body=ack)
    expect(owed).to_have_count(0)
    expect(ranges).to_have_count(0)
    api("DELETE", "rings", ring, "members", OWNER)
    owed.get_by_role("link").click()
    expect(page.get_by_role("row", name="Owes handoff")).to_contain_text(ring)


def test_ring_counts_partitions_and_shows_those_that_move(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    ring, names = "tenants", [HOSTILE, "x" * 250]
    api("PUT", "rings", ring, body={"partitions": names, "handoff": True})
    for member in ("old", "new", "spare"):
        api("PUT", "rings", ring, "members", member, body={"session": new_session(api)})
    shown = {name: name.replace("\u202e", "\\u202e") for name in names}
    (moving,) = api("GET", "rings", ring, "shares")["moving"]["partitions"]
    (kept,) = shown.keys() - {moving["id"]}
    page = visit(window(), cluster, "rings")
    expect(page.get_by_role("row", name=ring)).to_contain_text("1 partition")
    page.get_by_role("link", name=ring).click()
    moves = page.get_by_role("table", name="Moving partitions").get_by_role("cell")
    expect(moves).to_have_text([shown[moving["id"]], "old", "new"])
    members = page.get_by_role("table", name="Members")
    expect(members.locator("td.main")).to_have_text(["new", "old", "spare"])
    expect(members.locator("[data-label=Count]")).to_have_text(["1", "1", "0"])
    listed = [shown[moving["id"]], shown[kept], ""]
    expect(members.locator("[data-label=Partitions]")).to_have_text(listed)
    drawn = ["new: 50%", "old: 50%", "spare: 0%"]
    expect(page.locator(".circle .share title")).to_have_text(drawn)
    expect(page.locator("main")).not_to_contain_text(re.compile("Share|of the keys|Virtual"))
    check_layout(page)
    api("PUT", "rings", ring, body={"partitions": [*names, "z"], "handoff": True})
    caption = page.locator("figcaption")
    expect(caption).to_contain_text("The list of partitions changed; 0 partitions moved.")


def test_member_with_many_partitions_is_expanded_and_drained(
    window: Open, cluster: MemoryCluster, api: Caller
) -> None:
    api("PUT", "rings", "slices", body={"partitions": 20})
    api("PUT", "rings", "slices", "members", "a", body={"zone": "z"})
    page = visit(window(), cluster, "rings/slices")
    listed = page.locator("[data-label=Partitions] .name")
    expect(listed).to_have_text([str(number) for number in range(8)])
    page.get_by_role("button", name="Show all 20: a").click()
    expect(listed).to_have_count(20)
    confirm(page, "Drain", "a")
    expect(page.locator("figcaption")).to_have_text("a is draining; 20 partitions moved.")
    drained = {"id": "a", "weight": 1.0, "state": "draining", "zone": "z", "partitions": []}
    assert api("GET", "rings", "slices")["members"] == [drained]
