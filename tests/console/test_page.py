"""The console in a real browser, against an in-memory cluster."""

from __future__ import annotations

import re
from itertools import product

import pytest
from playwright.sync_api import Route, expect

from raftcoord.commands import AcquireLock, AcquireLocks, BeginTransaction, Envelope, encode
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.machine.transactions import listing
from raftcoord.testing import MemoryCluster
from raftcoord.testing.server import InMemoryServer
from tests.console.helpers import HOSTILE, SECTIONS, Caller, Open, check_layout, sign_in, visit
from tests.server.operations.stuck_sagas import ERROR, apply, begin_working_saga, stuck_sagas


def populate(api: Caller) -> None:
    """Create one resource of each kind, with names that look like markup."""
    api.acquire(HOSTILE, owner=HOSTILE)
    campaign = {"owner": HOSTILE, "ttl": 600, "value": [HOSTILE], "meta": {HOSTILE: HOSTILE}}
    api("POST", "elections", "x" * 250, "campaign", body=campaign)
    api("PUT", "keys", "k" * 900 + HOSTILE, body={"value": HOSTILE})
    for member in ("a", "b", HOSTILE):
        api("PUT", "rings", HOSTILE, "members", member, body={})
    api("POST", "transactions", body={"participants": [HOSTILE, "y" * 250], "timeout": 600})
    api("POST", "sessions", body={"ttl": 600, "meta": {"host": HOSTILE}})


def test_a_lock_can_be_force_released_by_keyboard(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    api = Caller(raftcoord_cluster)
    page = visit(window(), raftcoord_cluster, "locks")
    expect(page.get_by_text("No lock is held")).to_be_visible()
    token = api.acquire("orders/42")
    row = page.get_by_role("row", name="orders/42")
    expect(row).to_contain_text(f"worker-1{token}")
    button = page.get_by_role("button", name="Release: orders/42")
    for _ in range(30):
        if button.evaluate("button => button === document.activeElement"):
            break
        page.keyboard.press("Tab")
    expect(button).to_be_focused()
    page.keyboard.press("Enter")
    question = page.get_by_role("dialog", name="Release orders/42 by force?")
    expect(question).to_contain_text("worker-1 will notice")
    # A careless Enter changes nothing.
    expect(question.get_by_role("button", name="Cancel")).to_be_focused()
    page.keyboard.press("Enter")
    expect(question).to_be_hidden()
    assert api("GET", "locks", "orders/42")["holders"]
    expect(button).to_be_focused()
    page.keyboard.press("Enter")
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect(page.get_by_role("status")).to_have_text("orders/42 was released by force.")
    expect(row).to_have_count(0)
    expect(page.locator("main :focus")).to_have_count(1)
    assert api("GET", "locks", "orders/42")["holders"] == []


def test_names_are_text_and_stay_within_the_page(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    populate(Caller(raftcoord_cluster))
    opened = window()
    for section in SECTIONS:
        page = visit(opened, raftcoord_cluster, section)
        if section:
            expect(page.get_by_role("table", name=section)).to_be_visible()
            check_layout(page)
            page.locator("td a").first.click()
            expect(page.locator("main dl")).to_be_visible()
            expect(page.locator("main")).to_contain_text(HOSTILE.replace("\u202e", "\\u202e"))
        check_layout(page)


def test_language_and_colours_are_the_browser_s_until_they_are_changed(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    page = visit(window(locale="zh-CN", color_scheme="dark"), raftcoord_cluster)
    colour = "getComputedStyle(document.body).backgroundColor"
    dark = page.evaluate(colour)
    expect(page.locator("html")).to_have_attribute("lang", "zh")
    expect(page.get_by_role("link", name="哈希环", exact=True).first).to_be_visible()
    page.get_by_role("button", name="English").click()
    expect(page.get_by_role("link", name="Rings", exact=True).first).to_be_visible()
    page.get_by_role("button", name="Light or dark").click()
    light = page.evaluate(colour)
    assert light != dark
    page.reload()
    expect(page.get_by_role("link", name="Rings", exact=True).first).to_be_visible()
    assert page.evaluate(colour) == light


def test_a_credential_is_asked_for_and_goes_nowhere_else(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    begun = Caller(raftcoord_cluster)("POST", "access:begin", body={"identity": "root"})
    admin = Caller(raftcoord_cluster, begun["credential"])
    admin.acquire("shop/1")
    admin.acquire("secret")
    rules = [{"verb": "write", "kind": "locks", "prefix": "shop/"}]
    admin("PUT", "roles", "shop", body={"rules": rules})
    admin("PUT", "identities", "ann", body={"roles": ["shop"]})
    credential = admin("POST", "identities", "ann", "credentials")["credential"]

    opened = window()
    page = opened.page
    page.goto(f"http://{raftcoord_cluster.address}/#/locks")
    sign_in(page, "wrong.credential")
    expect(page.get_by_role("alert")).to_contain_text("is invalid")
    with page.expect_response(lambda answer: "/v1/watch" in answer.url and answer.ok):
        sign_in(page, credential)
    expect(page.get_by_role("row", name="shop/1")).to_be_visible()
    assert page.get_by_text("secret").count() == 0
    button = page.get_by_role("button", name="Release: shop/1")
    expect(button).to_be_disabled()
    expect(button).to_have_attribute("title", re.compile("the permission to admin locks"))
    page.get_by_role("link", name="Sessions", exact=True).click()
    expect(page.get_by_text("the sessions of your identity")).to_be_visible()
    page.get_by_role("link", name="Cluster", exact=True).click()
    expect(page.get_by_role("heading", name="Events locks/shop/")).to_be_visible()
    admin.acquire("secret/2")
    admin.acquire("shop/2")
    expect(page.get_by_text("worker-1 acquired lock shop/2")).to_be_visible()
    assert page.get_by_text("secret").count() == 0

    assert not [request for request in opened.requests if credential in request.url]
    with page.expect_event("load"):
        page.get_by_role("button", name="Sign out").click()
    sign_in(page, begun["credential"])
    page.get_by_role("link", name="Elections", exact=True).click()
    expect(page.get_by_text("Bearer $RAFTCOORD_CREDENTIAL")).to_be_visible()  # in the curl example
    assert page.get_by_text(begun["credential"]).count() == 0


def test_the_watch_reconnects_after_an_invalid_response(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    """Such responses come from a proxy while a node starts, or from a node killed mid-response."""
    opened = window()
    answers = iter(("<html>Bad Gateway</html>", ""))

    def answer(route: Route) -> None:
        text = next(answers, None)
        if text is None:
            route.continue_()
        else:
            route.fulfill(status=502, body=text)

    opened.page.route("**/v1/watch?*", answer)
    with opened.page.expect_response(lambda answer: "/v1/watch" in answer.url and answer.ok):
        page = visit(opened, raftcoord_cluster)
    Caller(raftcoord_cluster).acquire("orders/42")
    expect(page.get_by_text("worker-1 acquired lock orders/42")).to_be_visible()


def test_many_locks_are_paginated(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    def fill(server: InMemoryServer) -> None:
        for first in range(0, 20_000, 50):
            names = tuple(f"job/{number:06}" for number in range(first, first + 50))
            command = AcquireLocks(names, "worker-1", ttl=600_000)
            server.node.append(encode(Envelope("test", 1, 0, 0, "", command)))

    raftcoord_cluster.do(fill)
    page = visit(window(), raftcoord_cluster, "locks")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(50)
    page.get_by_role("button", name="Next").click()
    expect(rows.first).to_contain_text("job/000050")
    page.get_by_label("Prefix").fill("job/01999")
    expect(rows).to_have_count(10)
    expect(page.get_by_label("Prefix")).to_be_focused()
    page.get_by_role("button", name="Waiting").click()
    page.get_by_label("Prefix").fill("")
    expect(page.get_by_text("the first 2,000")).to_be_visible()


def test_a_ring_is_drawn_and_a_member_drained_and_activated(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    api = Caller(raftcoord_cluster)
    for member in ("a", "b", "c"):
        api("PUT", "rings", "cache", "members", member, body={"zone": f"z-{member}"})
    page = visit(window(), raftcoord_cluster, "rings/cache")
    card = page.get_by_role("figure")
    expect(card.locator(".share")).to_have_count(3)
    expect(card).to_contain_text(re.compile(r"c joined; \d\d% of the keys moved"))
    page.get_by_role("button", name="Drain: c").click()
    page.get_by_role("dialog").get_by_role("button", name="Drain").click()
    expect(card.locator(".share")).to_have_count(2)
    expect(card).to_contain_text("c is draining;")
    members = {member["id"]: member for member in api("GET", "rings", "cache")["members"]}
    assert members["c"] == {"id": "c", "weight": 1.0, "state": "draining", "zone": "z-c"}
    page.get_by_role("button", name="Activate: c").click()
    page.get_by_role("dialog").get_by_role("button", name="Activate").click()
    expect(card.locator(".share")).to_have_count(3)
    assert {**members["c"], "state": "active"} in api("GET", "rings", "cache")["members"]


def test_waiters_are_named_and_counts_have_a_singular(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    def fill(server: InMemoryServer) -> None:
        for at, (name, owner) in enumerate(product(("x", f"{ELECTION_PREFIX}x"), "aedcb"), 1):
            command = AcquireLock(name, f"w-{owner}", ttl=600_000, wait=60_000)
            server.node.append(encode(Envelope("test", 1, at, 0, "", command)))

    raftcoord_cluster.do(fill)
    Caller(raftcoord_cluster)("POST", "sessions", body={"ttl": 600})
    Caller(raftcoord_cluster)("PUT", "rings", "cache", "members", "a", body={})
    opened = window()
    ring = visit(opened, raftcoord_cluster, "rings/cache")
    expect(ring.locator("svg text").last).to_have_text("member")
    counts = visit(opened, raftcoord_cluster).locator(".counts a")
    expect(counts.nth(1)).to_have_text("1session")
    expect(counts.nth(3)).to_have_text("0transactions in progress")
    for section in ("locks", "elections"):
        page = visit(opened, raftcoord_cluster, f"{section}/x")
        expect(page.get_by_role("link", name=section.title(), exact=True)).to_have_count(2)
        expect(page.get_by_role("region", name="Queue")).to_contain_text(
            re.compile("w-e.*w-d.*w-c.*1 more")
        )


def test_a_transaction_is_rolled_back(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    api = Caller(raftcoord_cluster)
    number = api("POST", "transactions", body={"participants": ["a", "b"], "timeout": 600})["id"]
    page = visit(window(), raftcoord_cluster, "transactions")
    page.get_by_role("button", name=f"Roll back: {number}").click()
    page.get_by_role("dialog").get_by_role("button", name="Roll back").click()
    expect(page.get_by_text("No transaction is open")).to_be_visible()
    assert api("GET", "transactions", str(number))["reason"] == "rollback"


def test_a_step_that_is_still_working_is_not_shown_as_failed(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    raftcoord_cluster.do(stuck_sagas)
    raftcoord_cluster.do(begin_working_saga)
    page = visit(window(), raftcoord_cluster, "transactions")
    expect(page.get_by_role("row", name="order/working")).not_to_contain_text("202")
    page.get_by_role("link", name="order/working").click()
    steps = page.get_by_role("region", name="Steps")
    expect(steps).to_contain_text("action in progress")
    expect(steps).not_to_contain_text("fail")


def test_stuck_sagas_are_shown_retried_and_forgotten(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    raftcoord_cluster.do(stuck_sagas)
    page = visit(window(), raftcoord_cluster, "transactions")
    dialog = page.get_by_role("dialog")
    expect(page.get_by_role("row", name="order/open")).to_contain_text(f"payment: {ERROR}2 d 0 h")
    page.get_by_role("link", name="order/open").click()
    stock, step = (page.locator(".timeline > li", has_text=name) for name in ("stock", "payment"))
    expect(stock).to_contain_text('{"bin":"<b>7"}')
    expect(step).to_contain_text(re.compile(f"1 min.*503 · <b>closed.*580 times: {ERROR}.*4 min"))
    page.get_by_role("button", name="Retry: order/open").click()
    dialog.get_by_role("button", name="Retry").click()
    expect(step).to_contain_text("calling now")
    for state, key, warning in (("undoing", "undo", "stays done"), ("lost", "lost", "in doubt")):
        page.get_by_role("link", name="Transactions").first.click()
        page.get_by_text(f"{state}1").click()
        page.get_by_role("link", name=f"order/{key}").click()
        expect(step).to_contain_text("unknown" if state == "lost" else "undo failing")
        page.get_by_role("button", name=f"Forget: order/{key}").click()
        expect(dialog).to_contain_text(warning)
        dialog.get_by_role("button", name="Forget").click()
        expect(dialog).to_be_hidden()
        page.go_back()
        expect(page.get_by_text("No entries.")).to_be_visible()


@pytest.mark.slow
def test_a_search_by_key_continues_after_empty_pages(
    window: Open, raftcoord_cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fill(server: InMemoryServer) -> None:
        for number in range(30):
            apply(server, BeginTransaction(("a",), 9_000, key=f"job/{number}"))

    monkeypatch.setattr(listing, "MAX_SCANNED", 1)
    raftcoord_cluster.do(fill)
    page = visit(window(), raftcoord_cluster, "transactions")
    page.get_by_label("Prefix").fill("job/29")
    expect(page.get_by_text("No match so far")).to_be_visible()
    page.get_by_role("button", name="Next").click()
    expect(page.get_by_role("row", name="job/29")).to_be_visible()


def test_the_api_can_be_tried(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    page = window().page
    page.goto(f"http://{raftcoord_cluster.address}/docs")
    page.get_by_label("Find").fill("locks/{name}/acq")
    page.locator("summary", has_text="Acquire a lock").click()
    expect(page.locator("dt:has-text('wait') + dd").first).to_contain_text("Default: 0.")
    page.get_by_label("name").fill("orders/42")
    page.get_by_role("button", name="Send").click()
    expect(page.locator("pre", has_text='"token"')).to_be_visible()
    (holder,) = Caller(raftcoord_cluster)("GET", "locks", "orders/42")["holders"]
    assert holder["owner"] == "me"
    page.get_by_role("navigation").get_by_role("link", name="Locks").click()
    expect(page.get_by_role("row", name="orders/42")).to_be_visible()
