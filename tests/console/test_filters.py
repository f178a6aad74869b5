"""Lists under several prefixes, stray spaces and a slow node, in a real browser."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, Route, expect

from raftcoord.client import Client
from raftcoord.client.extensions import each_page
from raftcoord.machine.transactions import listing
from raftcoord.testing import MemoryCluster
from tests.cli.fixtures import credential_of
from tests.console.helpers import HOSTILE, Caller, Open, check_layout, sign_in, visit
from tests.server.operations.saga_runs import Run
from tests.server.operations.sick_runs import begin_runs


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as made:
        yield made


@pytest.fixture
def root(cluster: MemoryCluster) -> str:
    """Enable access control, and return the administrator's credential."""
    return Caller(cluster)("POST", "access:begin", body={"identity": "root"})["credential"]


@pytest.fixture
def admin(cluster: MemoryCluster, root: str) -> Iterator[Client]:
    with cluster.client(credential=root) as opened:
        yield opened


def names(page: Page) -> Locator:
    return page.locator("td.main")


def counts(page: Page) -> Locator:
    return page.get_by_role("navigation", name="State").locator("a:has(small)")


def test_every_list_covers_all_prefixes(
    window: Open, cluster: MemoryCluster, root: str, admin: Client
) -> None:
    api = Caller(cluster, root)
    # JavaScript sorts the last two the other way round.
    teams = ["bank/", "shop/", "\uff53/", "\U0001f6d2/"]
    for team in [*teams, "other/"]:
        api.acquire(f"{team}1")
        api("POST", "elections", f"{team}1", "campaign", body={"owner": "w", "ttl": 600})
        api("POST", "once", f"{team}1", "monday", body={"owner": "w"})
        api("PUT", "keys", f"{team}1", body={"value": 1})
        api("PUT", "rings", f"{team}1", "members", "m", body={})
        api("POST", "transactions", body={"key": f"{team}1", "participants": ["p"], "timeout": 600})
    page = visit(window(), cluster)
    sign_in(page, credential_of(admin, "ann", *(f"read * {team}" for team in teams)))
    for section in "elections", "once", "keys", "rings", "transactions", "locks":
        page.goto(f"http://{cluster.address}/#/{section}")
        expect(page.locator(f"td.main a[href^='#/{section}/']")).to_have_count(len(teams))
        expect(names(page)).to_have_text([f"{team}1" for team in teams])
    page.get_by_label("Prefix", exact=True).fill("sh")
    expect(names(page)).to_have_text(["shop/1"])
    locks = [f"shop/1-{number:02}" for number in range(55)]
    for name in locks:
        api.acquire(name)
    page.get_by_role("link", name="all of them").click()
    expect(names(page)).to_have_text(["bank/1", "shop/1", *locks[:48]])
    page.get_by_role("button", name="Next").click()
    expect(names(page)).to_have_text([*locks[48:], f"{teams[2]}1", f"{teams[3]}1"])


def test_pages_of_several_prefixes_have_each_transaction_once(
    window: Open, cluster: MemoryCluster, admin: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "MAX_LISTED", 12)  # a node's page ends after four runs
    keys = [f"{'shop' if number % 5 else 'bank'}/steps/order/{number}" for number in range(15)]
    for key in keys:
        Run(admin, key, saga="")
    page = visit(window(), cluster, "transactions")
    sign_in(page, credential_of(admin, "ann", "read * bank/", "read * shop/"))
    for start in range(0, 15, 5):
        if start:
            page.get_by_role("button", name="Next").click()
        expect(names(page)).to_have_text(keys[start : start + 5])


def test_retry_covers_all_prefixes_and_names_what_it_may_not_retry(
    window: Open, cluster: MemoryCluster, admin: Client
) -> None:
    for team in "bank", "mail", "other", "shop":
        Run(admin, "1", saga=f"{team}/steps/order/").fail("a")
    rules = ["write * bank/", "read * mail/", "read * shop/", "write * shop/steps/"]
    page = visit(window(), cluster, "transactions")
    sign_in(page, credential_of(admin, "ann", *rules))
    expect(counts(page)).to_have_text(["open3"])
    button, dialog = page.get_by_role("button", name="Retry all"), page.get_by_role("dialog")
    button.click()
    expect(dialog).to_contain_text("Their keys start with “bank/” or “shop/”.")
    expect(dialog).to_contain_text("You lack the permission to retry 1 failing transaction")
    dialog.get_by_role("button", name="Retry").click()
    expect(page.locator("#said")).to_have_text("Retried 2 of 2.")
    (runs,) = each_page(admin, "transactions")
    retries = [run["participants"]["a"]["failure"]["retry_requests"] for run in runs]
    assert retries == [1, 0, 0, 1]
    page.get_by_role("link", name="mail/", exact=True).click()
    expect(button).to_be_disabled()
    page.get_by_role("link", name="shop/", exact=True).click()
    expect(button).to_be_enabled()


def test_counts_and_empty_lists_follow_the_filters(window: Open, cluster: MemoryCluster) -> None:
    with cluster.client() as client:
        Run(client, "1").fail("a")
        Run(client, "2").send("rollback")
        Run(client, "1", saga="steps/refund/").finish()
    begin_runs(cluster, "steps/mail/", range(120))
    page = visit(window(), cluster, "transactions")
    saga, empty = page.get_by_role("searchbox", name="Saga"), page.locator("main .empty")
    expect(counts(page)).to_have_text(["open121", "undoing1"])
    saga.fill(" order\u200b")
    expect(counts(page)).to_have_text(["open1", "undoing1"])
    expect(page.get_by_text("Looked up “order”, without")).to_be_visible()
    saga.fill("mail")
    expect(counts(page)).to_have_text(["open≥100"])
    saga.fill("refund")
    expect(empty).to_have_text("No run of the saga “refund” matches these filters.")
    saga.fill(HOSTILE)
    expect(empty).to_contain_text("No saga named “<img")
    page.get_by_role("button", name="Retry all").click()
    expect(page.locator("#said")).to_contain_text("No saga named “<img")
    check_layout(page)
    page.goto(f"http://{cluster.address}/#/transactions?problem=failing")
    expect(counts(page)).to_have_text(["open1"])
    page.goto(f"http://{cluster.address}/#/transactions?prefix=steps/order/2")
    expect(counts(page)).to_have_text(["undoing1"])


def test_prefix_ignores_stray_spaces_and_finds_real_ones(
    window: Open, cluster: MemoryCluster
) -> None:
    for key in "a b", "ab", " a/1":
        Caller(cluster)("PUT", "keys", key, body={"value": 1})
    page = visit(window(), cluster, "keys")
    names(page).first.get_by_role("link").click()
    expect(names(page)).to_have_text(["1"])  # a folder's link keeps its space
    field = page.get_by_label("Prefix")
    field.fill("")
    field.press_sequentially("a ")
    expect(names(page)).to_have_text(["a b", "ab"])
    expect(field).to_have_value("a ")
    page.get_by_role("link", name="Keep the spaces").click()
    expect(names(page)).to_have_text(["a b"])
    page.get_by_role("link", name="Drop the spaces").click()
    expect(names(page)).to_have_text(["a b", "ab"])


@pytest.mark.parametrize("section", ["locks", "transactions"])
def test_rows_of_the_former_filter_disappear_while_the_node_is_slow_or_down(
    window: Open, cluster: MemoryCluster, section: str
) -> None:
    api = Caller(cluster)
    for name in "a/1", "b/1":
        api.acquire(name)
        api("POST", "transactions", body={"key": name, "participants": ["p"], "timeout": 600})
    page = visit(window(), cluster, f"{section}?prefix=a/")
    expect(names(page)).to_have_text(["a/1"])
    held: list[Route] = []
    slow = f"**/v1/{section}?*"

    def hold(route: Route) -> None:
        held.append(route)

    page.route(slow, hold)
    with page.expect_request(slow):
        pass  # a poll of the former filter, whose response arrives after the change
    page.get_by_label("Prefix").fill("b/")
    assert names(page).count() == counts(page).count() == 0
    with page.expect_request(lambda request: "prefix=b" in request.url):
        for route in held.copy():
            route.continue_()
    assert names(page).count() == 0
    page.route("**/v1/**", lambda route: route.abort())
    expect(page.locator("main .empty")).to_contain_text("Not loaded: the node does not respond")
    page.unroute_all(behavior="ignoreErrors")
    expect(names(page)).to_have_text(["b/1"])


def test_credential_is_accepted_as_people_paste_it(
    window: Open, cluster: MemoryCluster, root: str
) -> None:
    page = visit(window(), cluster, "locks")
    for damaged in f"{root[:20]}…{root[-5:]}", "密码", "x" * 20_000:
        page.get_by_label("Credential").fill(damaged)
        page.keyboard.press("Enter")
        expect(page.get_by_role("alert")).to_contain_text("This is not a credential")
    for pasted in (
        f"“{root}”",
        f"凭证：「{root[:30]}\u200b {root[30:]}」。",
        f'-H "Authorization: Bearer {root}"',
        f"export RAFTCOORD_CREDENTIAL='{root}'\u00a0",
    ):
        sign_in(page, pasted)
        expect(page.get_by_text("No lock is held")).to_be_visible()
        with page.expect_event("load"):
            page.get_by_role("button", name="Sign out").click()


def test_api_explorer_copes_with_pasted_text(window: Open, cluster: MemoryCluster) -> None:
    page = window().page
    page.goto(f"http://{cluster.address}/docs")
    page.get_by_label("Find").fill(" POST /v1/locks/{name}/acquire ")
    page.locator("summary", has_text="Acquire a lock").click()
    page.get_by_label("name").fill("orders")
    page.get_by_label("Idempotency-Key").first.fill("“1”")
    page.get_by_role("button", name="Send").click()
    expect(page.get_by_text("Nothing was sent: a header has")).to_be_visible()
