"""The console for a team whose rules all have a prefix."""

from collections.abc import Callable

from playwright.sync_api import expect

from raftcoord.testing import MemoryCluster
from tests.console.browser import Window
from tests.console.helpers import Caller, sign_in
from tests.console.teams_helpers import create_team


def test_a_team_sees_its_resources_without_a_forbidden_request(
    window: Callable[..., Window], raftcoord_cluster: MemoryCluster
) -> None:
    begun = Caller(raftcoord_cluster)("POST", "access:begin", body={"identity": "root"})
    admin = Caller(raftcoord_cluster, begun["credential"])
    create_team(admin, raftcoord_cluster, "bank")
    credential = create_team(admin, raftcoord_cluster, "shop")
    admin.acquire("x/shared")
    page, forbidden = window().page, []
    page.on("response", lambda one: forbidden.append(one.url) if one.status == 403 else None)
    page.goto(f"http://{raftcoord_cluster.address}/")
    sign_in(page, credential)
    expect(page.get_by_role("region", name="Rules of shop")).to_contain_text("write * shop/")

    def visit(section: str) -> None:
        page.get_by_role("banner").get_by_role("link", name=section, exact=True).click()

    for kind in ("lock", "election", "key", "ring", "transaction", "session"):
        visit(f"{kind.title()}s")
        row = page.get_by_role("row", name=f"shop/{kind}")
        expect(row).to_be_visible()
        assert page.get_by_text("bank/").count() == 0
        row.get_by_role("link").first.click()
        expect(page.locator("dl.summary")).to_be_visible()
        if kind == "transaction":
            expect(page.get_by_role("button", name="Roll back")).to_be_enabled()
    expect(page.get_by_role("row", name="shop/lock")).to_be_visible()  # the session's holdings
    expect(page.get_by_role("button", name="End session")).to_be_enabled()

    visit("Locks")
    page.get_by_label("Prefix", exact=True).fill("bank/")
    expect(page.get_by_text("Choose one of your prefixes")).to_be_visible()
    page.get_by_role("link", name="x/", exact=True).click()
    expect(page.get_by_role("row", name="x/shared")).to_be_visible()
    visit("Capacity")
    expect(page.get_by_text("the permission to read cluster")).to_be_visible()
    assert forbidden == []
