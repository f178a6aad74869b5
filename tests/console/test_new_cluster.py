"""The console of a new cluster: its access, and its tokens of 16 digits."""

import pytest
from playwright.sync_api import expect

from raftcoord.machine.successor import MAX_CLOCK
from raftcoord.testing import MemoryCluster
from tests.console.helpers import Caller, Open, check_layout, sign_in, visit
from tests.server.handling.closed_helpers import OPERATOR, close, expose


def test_a_closed_cluster_says_what_to_do(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    raftcoord_cluster.do(close)
    page = visit(window(), raftcoord_cluster)
    expect(page.locator("form")).to_contain_text("the first credential with raftcoord access begin")
    sign_in(page, OPERATOR)
    expect(page.locator(".problems")).to_contain_text("serves only the operator")


@pytest.mark.parametrize(
    ("locale", "text"), [("en-US", "admits everyone"), ("zh-CN", "对所有人开放")]
)
def test_an_open_cluster_says_so(
    window: Open, raftcoord_cluster: MemoryCluster, locale: str, text: str
) -> None:
    raftcoord_cluster.do(lambda server: expose(server, admits_everyone=True))
    page = visit(window(locale=locale), raftcoord_cluster)
    expect(page.locator(".problems")).to_contain_text(text)


def test_large_tokens_are_exact_and_fit(window: Open) -> None:
    with MemoryCluster(first_token=MAX_CLOCK + 1) as cluster:
        api = Caller(cluster)
        session = api("POST", "sessions", body={"ttl": 600})["id"]
        holder = {"owner": "worker-1", "session": session}
        term = api("POST", "elections", "e", "campaign", body=holder)["token"]
        token = api("POST", "locks", "a", "acquire", body=holder)["token"]
        version = api("PUT", "rings", "r", "members", "m", body={})["version"]
        page = visit(window(), cluster)
        shown = {
            "rings": version,
            "rings/r": version,
            "elections": term,
            "elections/e": term,
            f"sessions/{session}": token,
            "locks/a": token,
            "locks": token,
        }
        for path, number in shown.items():
            page.goto(f"http://{cluster.address}/#/{path}")
            expect(page.locator("main")).to_contain_text(str(number))
            check_layout(page)
        page.get_by_role("button", name="Release: a").click()
        page.get_by_role("dialog").get_by_role("button", name="Release").click()
        expect(page.locator("main")).not_to_contain_text(str(token))
