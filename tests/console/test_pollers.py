"""The status of a poller's workers, in the list of rings and on the page of a ring."""

from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import expect

from raftcoord.hashring.partitions import partition_of
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.console.helpers import HOSTILE, Caller, Open, check_layout, visit
from tests.poller_statuses import FAILING, HEALTHY, INVALID, NO_STATUS, UNLISTED


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as made:
        yield made


def publish(cluster: MemoryCluster, ring: str, member: str, status: Any) -> None:
    Caller(cluster)("PUT", "rings", ring, "members", member, body={"meta": {"poller": status}})


def test_list_shows_the_gravest_fault_and_reads_each_version_once(
    window: Open, cluster: MemoryCluster
) -> None:
    for number, status in enumerate(NO_STATUS):
        publish(cluster, "cache", str(number), status)
    opened = window()
    page = visit(opened, cluster, "rings")
    expect(page.get_by_role("row", name="cache")).to_be_visible()
    cells = page.locator("[data-label=Poller]")
    expect(cells).to_have_count(0)
    publish(cluster, "tenants", "a", HEALTHY)
    for status, text in (
        (HEALTHY | {"overdue": 2}, "2 overdue"),
        (FAILING, "3 failing"),
        (HEALTHY, "80 keys"),
        (UNLISTED, "listing fails"),
    ):
        publish(cluster, "tenants", "b", status)
        expect(cells).to_have_text(["–", text])
    assert sum(each.url.split("?")[0].endswith("/rings/cache") for each in opened.requests) == 1
    check_layout(page)


@pytest.mark.parametrize(
    ("locale", "title", "fails"),
    [("en-US", "Poller", "listing fails"), ("zh-CN", "轮询器", "无法列出键")],
)
def test_page_lists_the_failing_workers_first(
    window: Open, cluster: MemoryCluster, locale: str, title: str, fails: str
) -> None:
    publish(cluster, "tenants", "a", HEALTHY)
    publish(cluster, "tenants", "b", FAILING | {"error": HOSTILE.ljust(3_000, "x")})
    publish(cluster, "tenants", "c", UNLISTED)
    page = visit(window(locale=locale), cluster, "rings/tenants")
    error = HOSTILE.ljust(200, "x").replace("\u202e", "\\u202e")
    expect(page.get_by_role("table", name=title).locator("td")).to_have_text(
        [
            *("c", "0", "0", "0", f"{fails} listing: OSError: down"),
            *("b", "30", "3", "1", error),
            *("a", "40", "0", "0", ""),
        ]
    )
    check_layout(page)


def test_search_ignores_stray_spaces_and_finds_real_ones(
    window: Open, cluster: MemoryCluster
) -> None:
    Caller(cluster)("PUT", "rings", "tenants", body={"partitions": 256})
    publish(cluster, "tenants", "a", HEALTHY)
    page = visit(window(), cluster, "rings/tenants")
    partition, note = page.locator("td[data-label=Partition]"), page.get_by_text("Looked up")
    assert partition_of("globex", 256) != partition_of("globex ", 256)
    page.get_by_label("Key or partition").fill("globex ")
    expect(partition).to_have_text(str(partition_of("globex", 256)))
    expect(note).to_contain_text("“globex”, without the spaces")
    page.get_by_role("link", name="Keep the spaces").click()
    page.reload()
    expect(partition).to_have_text(str(partition_of("globex ", 256)))
    expect(note).to_contain_text("“globex ”, with the spaces")
    check_layout(page)


def test_search_says_whether_a_key_fails(window: Open, cluster: MemoryCluster) -> None:
    Caller(cluster)("PUT", "rings", "tenants", body={"partitions": 256})
    named = FAILING | {"failing": 2, "overdue": 0, "failing_keys": ["acme", "globex"]}
    unknown = "unknown: its worker has {} failing and {} overdue keys"
    page = window().page
    for status, key, shown in (
        (named, "acme", "failing key acme: OSError: down"),
        (named, "globex", "failing"),
        (named, "initech", "no failure reported"),
        (named | {"failing": 11}, "hooli", unknown.format(11, 0)),
        (named | {"overdue": 1}, "initech", unknown.format(2, 1)),
        (FAILING, "acme", "failing key acme: OSError: down"),
        (named | {"failing": 1, "failing_keys": ["globex"]}, "acme", "no failure reported"),
    ):
        publish(cluster, "tenants", "a", status)
        page.goto(f"http://{cluster.address}/#/rings/tenants?find={key}")
        expect(page.locator("td[data-label='Last round']")).to_have_text(shown)


def test_invalid_statuses_count_as_absent(window: Open, cluster: MemoryCluster) -> None:
    for number, status in enumerate([*INVALID, *NO_STATUS]):
        publish(cluster, "tenants", f"{number:02}", status)
    page = visit(window(), cluster, "rings/tenants")
    cells = page.get_by_role("table", name="Poller").locator("td:not(.main)")
    expect(cells).to_have_text(["0", "0", "0", ""] * len(INVALID))


def test_transaction_shows_a_partition_as_its_guard(window: Open, cluster: MemoryCluster) -> None:
    with cluster.client() as client:
        client.ring("tenants").configure(partitions=1, handoff=True)
        with client.ring("tenants").join("a") as member:
            token = wait_for(lambda: member.range_of("acme"), "the partition").token
            body = {
                "participants": ["db"],
                "timeout": 60,
                "guards": [{"ring": "tenants", "partition": 0, "token": token}],
            }
            number = Caller(cluster)("POST", "transactions", body=body)["id"]
            page = visit(window(), cluster, f"transactions/{number}")
            expect(page.locator(".guards")).to_contain_text(f"Token {token} has the partition 0")


def test_ring_without_any_partition_shows_its_members(window: Open, cluster: MemoryCluster) -> None:
    Caller(cluster)("PUT", "rings", "tenants", body={"partitions": []})
    publish(cluster, "tenants", "waiting", None)
    page = visit(window(), cluster, "rings/tenants")
    expect(page.get_by_role("row", name="waiting").first).to_be_visible()
    assert "NaN" not in page.locator("main").inner_html()
