"""The console's report of problems, in a real browser."""

from playwright.sync_api import Route, expect

from raftcoord.client import Client
from raftcoord.commands import AcquireLock
from raftcoord.testing import MemoryCluster
from raftcoord.testing.server import InMemoryServer
from tests.client.sagas.helpers import Order
from tests.console.helpers import SECTIONS, Caller, Open, sign_in, visit
from tests.console.teams_helpers import create_team
from tests.server.operations.stuck_sagas import ERROR, apply, stuck_sagas


def test_stuck_sagas_are_reported_in_chinese(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    raftcoord_cluster.do(stuck_sagas)
    page = visit(window(locale="zh-CN"), raftcoord_cluster)
    expect(page.locator("#health")).to_have_class("ill")
    expect(page.locator(".problems")).to_contain_text(f"payment（{ERROR}）")
    expect(page.locator(".hero")).to_contain_text("还可承受 0 个投票节点故障")
    page.locator(".problems li", has_text=ERROR).get_by_role("link").first.click()
    expect(page.get_by_role("heading", name="order/open")).to_be_visible()


def test_a_failing_python_step_is_reported_and_retried(
    window: Open, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    order = Order("x", "order", {"retry_interval": 60}, x=[OSError("no database")] * 3)
    run = order.run(raftcoord_client, key="7", wait=0)
    for _ in range(2):
        order.work(raftcoord_client, once=True)
    page = visit(window(), raftcoord_cluster)
    expect(page.locator("#health")).to_have_class("ill")
    page.locator(".problems li", has_text="OSError: no database").get_by_role("link").first.click()
    expect(page.locator(".timeline")).to_contain_text("failed 3 times: OSError: no database")
    page.get_by_role("button", name="Retry: steps/order/7").click()
    page.locator("dialog").get_by_role("button", name="Retry").click()
    expect(page.locator(".timeline")).to_contain_text("the next attempt is due")
    assert order.run(raftcoord_client, key="7", wait=0).id == run.id
    assert order.calls == "xxxx"


def test_a_cut_list_of_holders_is_marked(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    def share(server: InMemoryServer) -> None:
        for number in range(40):
            apply(server, AcquireLock("read", f"h{number}", ttl=600_000, mode="shared"))

    raftcoord_cluster.do(share)
    page = visit(window(), raftcoord_cluster, "locks")
    expect(page.locator("main")).to_contain_text("over 16 holders")
    page.get_by_role("button", name="Release: read").click()
    expect(page.locator("dialog")).to_contain_text("h2, and over 13 more")


def test_every_page_shows_the_health(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    page = visit(window(), raftcoord_cluster, "locks")
    expect(page.locator(".health")).to_have_text("1 warning")
    expect(page.locator(".trouble")).to_have_count(0)
    raftcoord_cluster.do(stuck_sagas)
    for path in (*(f"#/{one}" for one in (*SECTIONS[1:], "once", "capacity", "locks/a")), "docs"):
        page.goto(f"http://{raftcoord_cluster.address}/{path}")
        expect(page.locator(".health")).to_contain_text("problems")
        expect(page.locator(".trouble")).to_be_visible()
    page.route("**/v1/status", lambda route: route.abort())
    expect(page.locator(".health")).to_have_text("No response")


def test_a_team_sees_a_dead_node_without_reading_the_cluster(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    begun = Caller(raftcoord_cluster)("POST", "access:begin", body={"identity": "root"})
    admin, opened = Caller(raftcoord_cluster, begun["credential"]), window()
    page = visit(opened, raftcoord_cluster, "locks")
    sign_in(page, create_team(admin, raftcoord_cluster, "shop"))
    expect(page.get_by_role("row", name="shop/lock")).to_be_visible()
    expect(page.locator(".health")).to_have_text("Available")
    status = admin("GET", "status") | {"peers": {"n9": {"connected": False, "http": ""}}}

    def lose_a_node(route: Route) -> None:
        route.fulfill(json=status)

    page.route("**/v1/status", lose_a_node)
    expect(page.locator(".trouble")).to_contain_text("n9")
    page.get_by_role("link", name="Health: 1 problem").click()
    expect(page.get_by_role("heading", name="Something is wrong")).to_be_visible()
    assert not [one for one in opened.requests if "/v1/cluster" in one.url]


def test_problems_of_a_newer_version_are_shown_as_text(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    view = Caller(raftcoord_cluster)("GET", "cluster") | {"warning_records": []}
    view["problem_records"] = [{"code": "unknown", "text": "from a newer node"}]
    page = visit(window(), raftcoord_cluster)
    page.route("**/v1/cluster", lambda route: route.fulfill(json=view))
    expect(page.locator(".problems li")).to_have_text(["from a newer node"])
