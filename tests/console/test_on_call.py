"""Sick runs among 10,000, the page of workers and a ring's search, in a real browser."""

import re
from collections.abc import Iterator
from uuid import UUID

import pytest
from playwright.sync_api import Locator, Page, expect

from raftcoord.cli.worker.announcement import announced
from raftcoord.client import Client
from raftcoord.client.extensions import each_page
from raftcoord.hashring.partitions import partition_of
from raftcoord.testing import MemoryCluster
from tests.cli.fixtures import credential_of
from tests.console.helpers import HOSTILE, Caller, Open, check_layout, sign_in, visit
from tests.console.teams_helpers import create_team
from tests.server.operations.saga_runs import Run
from tests.server.operations.sick_runs import (
    TOO_LONG,
    FakeWorker,
    begin_runs,
    load_snapshot,
    sick_runs,
)

SHOWN = HOSTILE.replace("\u202e", "\\u202e")
CHINESE = {
    "any problem": "任何问题",
    "open: overdue": "进行中：超时",
    "open: unattended": "进行中：无人接手",
    "open: failing": "进行中：出错",
    "Retry all failing": "重试所有出错的事务",
    "Retry 2 failing transactions now?": "现在重试 2 个出错的事务？",
    "Retry": "重试",
    "Cancel": "取消",
    "Retried 2 of 2.": "已重试 2 个，共 2 个。",
    "idle": "空闲",
    "silent for": "已失联",
    "overdue": "超时",
    "a or its undo": "a 或其撤销操作",
    "Key or partition": "键或分区",
    "Sagas may have stalled": "可能有 Saga 已停滞",
    "may have stalled unnoticed": "可能已停滞而未被发现",
    "This list may miss": "此列表可能遗漏",
    "Find an owner": "查找负责的成员",
}
both_languages = pytest.mark.parametrize("locale", ["en-US", "zh-CN"])


def text(locale: str, english: str) -> str:
    return english if locale == "en-US" else CHINESE[english]


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as made:
        yield made


@pytest.fixture
def client(cluster: MemoryCluster) -> Iterator[Client]:
    with cluster.client() as opened:
        yield opened


def retried(client: Client) -> list[str]:
    runs = [run for page in each_page(client, "transactions", problem="failing") for run in page]
    return [run["key"] for run in runs if run["participants"]["a"]["failure"]["retry_requests"]]


def column(page: Page, number: int) -> Locator:
    return page.locator(f"main tbody td:nth-child({number})")


@both_languages
def test_sick_runs_among_10000_are_found_and_retried(
    window: Open, cluster: MemoryCluster, client: Client, locale: str
) -> None:
    runs = sick_runs(cluster, client)
    for start in range(0, 10_000, 5_000):
        begin_runs(cluster, "steps/mail/", range(start, start + 5_000))
        Run(client, str(start), saga=f"steps/{HOSTILE}/").fail("a")
    page = visit(window(locale=locale), cluster, "transactions")
    overdue, unattended, failing = (
        text(locale, f"open: {problem}") for problem in ("overdue", "unattended", "failing")
    )
    expect(column(page, 2).nth(1)).to_have_text(overdue)
    page.get_by_role("link", name=text(locale, "any problem")).click()
    expect(column(page, 2)).to_have_text([overdue, overdue, unattended, *[failing] * 3])
    page.get_by_role("searchbox", name="Saga").fill(HOSTILE)
    expect(column(page, 2)).to_have_text([failing] * 2)
    dialog = page.get_by_role("dialog")
    for choice in "Cancel", "Retry":
        page.get_by_role("button", name=text(locale, "Retry all failing")).click()
        expect(dialog).to_contain_text(text(locale, "Retry 2 failing transactions now?"))
        expect(dialog).to_contain_text(SHOWN)
        assert retried(client) == []
        dialog.get_by_role("button", name=text(locale, choice)).click()
    expect(page.locator("#said")).to_have_text(text(locale, "Retried 2 of 2."))
    assert retried(client) == [f"steps/{HOSTILE}/0", f"steps/{HOSTILE}/5000"]
    check_layout(page)
    page.goto(f"http://{cluster.address}/#/transactions/{runs['hung-2'].id}")
    expect(page.locator(".summary")).to_contain_text(overdue)


@both_languages
def test_node_that_does_not_know_the_ages_of_runs_says_so(
    window: Open, cluster: MemoryCluster, client: Client, locale: str
) -> None:
    Run(client, "1")
    cluster.advance(TOO_LONG)
    load_snapshot(cluster, has_notes=False)
    page = visit(window(locale=locale), cluster)
    expect(page.locator("#health")).to_have_text(text(locale, "Sagas may have stalled"))
    expect(page.locator("main")).to_contain_text(text(locale, "may have stalled unnoticed"))
    page.goto(f"http://{cluster.address}/#/transactions?problem=any")
    expect(page.locator("main .note.warn")).to_contain_text(text(locale, "This list may miss"))
    check_layout(page)


def test_retry_continues_after_a_rejected_request(
    window: Open, cluster: MemoryCluster, client: Client
) -> None:
    for key in range(9):
        Run(client, str(key)).fail("a")
    Run(client, "1", saga="shop/steps/order/").fail("a")
    page = visit(window(), cluster, "transactions?prefix=steps/")
    rejection = {"status": 429, "json": {"detail": "too many requests"}}
    page.route("**/transactions/2/retry", lambda route: route.fulfill(**rejection), times=1)
    page.get_by_role("button", name="Retry all failing").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Retry").click()
    expect(dialog.get_by_role("alert")).to_have_text("too many requests")
    dialog.get_by_role("button", name="Retry").click()
    expect(page.locator("#said")).to_have_text("Retried 9 of 9.")
    assert retried(client) == [f"steps/order/{key}" for key in range(9)]


def test_team_retries_its_own_runs_and_sees_its_own_workers(
    window: Open, cluster: MemoryCluster
) -> None:
    begun = Caller(cluster)("POST", "access:begin", body={"identity": "root"})
    admin = Caller(cluster, begun["credential"])
    teams = {name: create_team(admin, cluster, name) for name in ("shop", "bank")}
    for name, credential in teams.items():
        with cluster.client(credential=credential) as member:
            Run(member, "1", saga=f"{name}/steps/order/").fail("a")
            FakeWorker(member, f"{name}-host", [])
    page = visit(window(), cluster, "transactions?problem=any")
    sign_in(page, teams["shop"])
    expect(column(page, 1)).to_have_text(["shop/steps/order/1"])
    page.get_by_role("button", name="Retry all failing").click()
    page.get_by_role("dialog").get_by_role("button", name="Retry").click()
    expect(page.locator("#said")).to_have_text("Retried 1 of 1.")
    page.get_by_role("link", name="Workers").click()
    expect(column(page, 1).get_by_role("link")).to_have_text(["shop-host"])


@pytest.mark.parametrize(
    ("kinds", "shown"),
    [(["transactions"], "Others may be running"), (["transactions", "sessions"], "unknown")],
)
def test_workers_page_says_what_the_rules_hide(
    window: Open, cluster: MemoryCluster, kinds: list[str], shown: str
) -> None:
    root = Caller(cluster)("POST", "access:begin", body={"identity": "root"})["credential"]
    with cluster.client(credential=root) as admin:
        FakeWorker(admin, "host", ["steps/order/"]).take(f"steps/order/{Run(admin, '1').id}")
        viewer = credential_of(admin, "viewer", *(f"read {kind}" for kind in kinds))
    page = visit(window(), cluster, "workers")
    sign_in(page, viewer)
    expect(page.locator("main")).to_contain_text(shown)
    expect(page.locator("main")).to_contain_text("Your rules can hide runs")
    expect(page.locator("main")).not_to_contain_text(re.compile("idle|start one", re.I))


def test_health_links_to_all_overdue_runs(
    window: Open, cluster: MemoryCluster, client: Client
) -> None:
    sick_runs(cluster, client)
    page = visit(window(), cluster)
    page.locator(".problems li", has_text="too long").get_by_title("List these").click()
    expect(column(page, 1)).to_have_text(["steps/order/hung-1", "steps/order/hung-2"])


def test_link_of_repeated_failures_says_that_it_lists_first_ones_too(
    window: Open, cluster: MemoryCluster, client: Client
) -> None:
    Run(client, "1").fail("a", times=3)
    Run(client, "2").fail("a")
    page = visit(window(), cluster)
    problem = page.locator(".problems li", has_text="keep failing: 1")
    problem.get_by_role("link", name="List all whose last attempt has failed").click()
    expect(column(page, 1)).to_have_text(["steps/order/1", "steps/order/2"])


def test_saga_field_explains_why_a_prefix_finds_nothing(
    window: Open, cluster: MemoryCluster, client: Client
) -> None:
    Run(client, "1")
    page = visit(window(), cluster, "transactions")
    page.get_by_role("searchbox", name="Saga").fill("steps/order/")
    expect(page.locator("main .empty")).to_contain_text("name alone")


def test_navigation_of_a_signed_in_user_fits_one_line_of_a_laptop(
    window: Open, cluster: MemoryCluster
) -> None:
    root = Caller(cluster)("POST", "access:begin", body={"identity": "root"})["credential"]
    create_team(Caller(cluster, root), cluster, "shop")
    page = visit(window(), cluster, "transactions")
    page.set_viewport_size({"width": 1366, "height": 768})
    sign_in(page, root)
    expect(page.locator("header nav small")).to_have_count(3)
    tops = page.locator("header nav a").evaluate_all("all => all.map(one => one.offsetTop)")
    assert len(set(tops)) == 1


def test_run_is_described_without_votes_and_acknowledgements(
    window: Open, cluster: MemoryCluster, client: Client
) -> None:
    refused, committed = Run(client, "1"), Run(client, "2")
    refused.succeed("a")
    refused.send("votes", participant="b", vote="abort")
    committed.succeed("abc")
    page = visit(window(), cluster, f"transactions/{refused.id}")
    expect(page.locator(".summary")).to_contain_text("b refused")
    page.get_by_role("button", name="Forget").click()
    expect(page.get_by_role("dialog")).to_contain_text("No worker will undo the remaining steps")
    page = visit(window(), cluster, f"transactions/{committed.id}")
    expect(page.locator(".timeline .badge")).to_have_text(["done"] * 3)


@both_languages
def test_workers_show_what_they_execute(
    window: Open, cluster: MemoryCluster, client: Client, locale: str
) -> None:
    saga = f"steps/{HOSTILE}/"
    run = Run(client, "1", saga=saga)
    FakeWorker(client, HOSTILE, [saga], version=HOSTILE).take(f"{saga}{run.id}")
    run.send("rollback")
    cluster.advance(2 * TOO_LONG)
    FakeWorker(client, "web-2", [saga], pollers=[HOSTILE])
    page = visit(window(locale=locale), cluster, "workers")
    expect(column(page, 2)).to_contain_text([text(locale, "silent for"), text(locale, "idle")])
    expect(column(page, 3)).to_have_text([SHOWN, "9.9"])
    expect(column(page, 5).first).to_contain_text(text(locale, "overdue"))
    expect(column(page, 5).first).to_contain_text(text(locale, "a or its undo"))
    check_layout(page)
    column(page, 5).get_by_role("link").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"steps/{SHOWN}/1")


@both_languages
def test_search_finds_the_keys_of_a_poller_as_python_places_them(
    window: Open, cluster: MemoryCluster, locale: str
) -> None:
    def row(name: str, partition: int) -> list[str]:
        (owner,) = (it["id"] for it in members if partition in it["partitions"])
        return [name, str(partition), owner]

    def key(text: str) -> list[str]:
        return row(text, partition_of(text, 256))

    api = Caller(cluster)
    api("PUT", "rings", "tenants", body={"partitions": 256})
    for member in "abc":
        api("PUT", "rings", "tenants", "members", member, body={"meta": {"poller": {"keys": 1}}})
    members = api("GET", "rings", "tenants")["members"]
    page = visit(window(locale=locale), cluster, "rings/tenants")
    field = page.get_by_label(text(locale, "Key or partition"))
    table = page.get_by_role("table", name=text(locale, "Find an owner"))
    cells = table.locator("td:not(:first-child, :last-child)")
    uuid = UUID(int=0xABCDEF << 70)
    for typed, expected in {
        "42": [*key("42"), *row("42", 42)],
        str(1 << 62 | 1): key(str(1 << 62 | 1)),
        uuid.hex.upper(): [*key(str(uuid)), *key(uuid.hex.upper())],
        HOSTILE: [SHOWN, *key(HOSTILE)[1:]],
    }.items():
        field.fill(typed)
        expect(cells).to_have_text(expected)
    check_layout(page)


def test_search_finds_named_partitions_and_the_keys_of_a_plain_ring(
    window: Open, cluster: MemoryCluster
) -> None:
    api = Caller(cluster)
    api("PUT", "rings", "named", body={"partitions": ["eu/1", "eu/2", "us/1"]})
    for ring in "named", "plain":
        api("PUT", "rings", ring, "members", "m", body={})
    page = visit(window(), cluster, "rings/named?find=eu/1")
    cells = page.get_by_role("table", name="Find an owner").locator("td")
    expect(cells).to_have_text(["Key", "eu/1", "eu/1", "m", "Partition", "eu/1", "eu/1", "m"])
    page.goto(f"http://{cluster.address}/#/rings/plain?find=a%26b")
    expect(cells).to_have_text(["Key", "a&b", "m"])


def test_worker_shows_the_database_that_it_cannot_relay(
    window: Open, cluster: MemoryCluster, client: Client
) -> None:
    with announced(client, None, [], concurrency=1, failing_relays=lambda: [HOSTILE]):
        page = visit(window(), cluster, "workers")
        expect(column(page, 4)).to_have_text(f"cannot relay {SHOWN}")
