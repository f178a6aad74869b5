"""The process, the error and the button to forget of a `Saga`'s run, in a real browser."""

import re

import pytest
from playwright.sync_api import Locator, Page, expect

from raftcoord.client import Client
from raftcoord.testing import MemoryCluster
from tests.console.helpers import Caller, Open, check_layout, sign_in, visit
from tests.server.operations.saga_runs import Run, RunWithHooks


@pytest.fixture
def run(raftcoord_client: Client) -> Run:
    """Return a run that was rolled back while a process executes its step `b`."""
    begun = Run(raftcoord_client, "1")
    begun.take()
    begun.succeed("a")
    begun.send("rollback")
    return begun


def open_dialog(page: Page) -> Locator:
    page.get_by_role("button", name="Forget: steps/order/1").click()
    return page.get_by_role("dialog")


def is_undoing(api: Caller, run: Run) -> bool:
    return api("GET", "transactions", str(run.id)).get("undoing", False)


def test_hanging_step_leads_to_its_process_in_chinese(
    window: Open, raftcoord_cluster: MemoryCluster, run: Run
) -> None:
    raftcoord_cluster.advance(301)
    page = visit(window(locale="zh-CN"), raftcoord_cluster)
    expect(page.locator("#health")).to_have_class("ill")
    page.locator(".problems li", has_text="已在 host-7 中运行").get_by_role("link").last.click()
    expect(page.locator(".summary")).to_contain_text("host-7 已执行该事务 5")
    run.release()
    expect(page.locator(".summary")).to_contain_text("没有工作进程在执行该事务")


def test_forget_refuses_a_running_step_unless_forced(
    window: Open, raftcoord_cluster: MemoryCluster, run: Run
) -> None:
    api = Caller(raftcoord_cluster)
    page = visit(window(), raftcoord_cluster, f"transactions/{run.id}")
    dialog = open_dialog(page)
    dialog.get_by_role("button", name="Forget").click()
    expect(dialog.get_by_role("alert")).to_contain_text("Nothing was changed: host-7 has had")
    assert is_undoing(api, run)
    check_layout(page)
    dialog.get_by_label("Force").check()
    dialog.get_by_role("button", name="Forget").click()
    expect(dialog).to_be_hidden()
    assert not is_undoing(api, run)


@pytest.mark.parametrize("undo", ["fails", "succeeds"])
def test_forget_proceeds_after_an_undo_only_if_it_fails(
    window: Open, raftcoord_cluster: MemoryCluster, run: Run, undo: str
) -> None:
    api = Caller(raftcoord_cluster)
    page = visit(window(), raftcoord_cluster, f"transactions/{run.id}")
    dialog = open_dialog(page)
    if undo == "fails":
        run.fail("b", "abort")
    else:
        run.send("acks", participant="b")
    run.release()
    with page.expect_response("**/release"):
        dialog.get_by_role("button", name="Forget").click()
    if undo == "fails":
        expect(dialog).to_be_hidden()
    else:
        expect(dialog.get_by_role("alert")).to_contain_text("a worker has advanced this run")
    assert is_undoing(api, run) == (undo == "succeeds")
    assert api("GET", "locks")["locks"] == []


def test_user_that_may_not_read_the_lock_is_told_so(
    window: Open, raftcoord_cluster: MemoryCluster, run: Run
) -> None:
    admin = Caller(
        raftcoord_cluster,
        Caller(raftcoord_cluster)("POST", "access:begin", body={"identity": "admin"})["credential"],
    )
    admin("PUT", "roles", "oncall", body={"rules": [{"verb": "admin", "kind": "transactions"}]})
    admin("PUT", "identities", "oncall", body={"roles": ["oncall"]})
    page = visit(window(), raftcoord_cluster, f"transactions/{run.id}")
    sign_in(page, admin("POST", "identities", "oncall", "credentials")["credential"])
    expect(page.locator(".summary")).to_contain_text("you may not read the lock steps/order/")
    dialog = open_dialog(page)
    expect(dialog).to_contain_text("A step may still be running")
    dialog.get_by_role("button", name="Forget").click()
    expect(dialog).to_be_hidden()
    assert not is_undoing(admin, run)
    begin = {"participants": ["a"], "timeout": 600, "ask": "in_order", "key": "steps/order/2"}
    number = admin("POST", "transactions", body=begin)["id"]
    page.goto(f"http://{raftcoord_cluster.address}/#/transactions/{number}")
    expect(page.locator(".timeline .badge")).to_have_text("due or in progress")


def test_list_and_steps_show_the_error_of_the_current_function(
    window: Open, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    run = Run(raftcoord_client, "1")
    run.fail("a")
    run.succeed("a")
    page = visit(window(), raftcoord_cluster, "transactions?state=all")
    row = page.get_by_role("row", name="steps/order/1")
    expect(row).to_contain_text("at b")
    expect(row).not_to_contain_text("failing")
    run.fail("b")
    expect(row).to_contain_text("b: step b is broken")
    run.send("rollback")
    expect(row).not_to_contain_text("broken")
    run.fail("b", "abort")
    run.fail("a", "abort")
    expect(row).to_contain_text("undo b: undo b is broken")
    other = Run(raftcoord_client, "2")
    other.fail("a")
    other.succeed("a")
    other.fail("b")
    page.get_by_role("link", name="steps/order/2").click()
    expect(page.locator(".timeline > li.ill .name").first).to_have_text("b")


@pytest.mark.parametrize(
    ("locale", "waiting", "running", "undo_fails"),
    [
        ("en-US", "waits for a worker", "in progress", "undo failing"),
        ("zh-CN", "等待工作进程", "进行中", "撤销出错"),
    ],
)
def test_step_is_in_progress_only_while_a_worker_has_the_run(
    window: Open,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    locale: str,
    waiting: str,
    running: str,
    undo_fails: str,
) -> None:
    run = Run(raftcoord_client, "1")
    page = visit(window(locale=locale), raftcoord_cluster, f"transactions/{run.id}")
    first = page.locator(".timeline .badge").first
    expect(first).to_have_text(waiting)
    run.take()
    expect(first).to_have_text(running)
    run.send("rollback")
    run.fail("a", "abort")
    expect(first).to_have_text(undo_fails)


def test_relayed_run_is_queued_until_its_first_claim(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    api = Caller(raftcoord_cluster)
    begin = {"participants": ["a"], "timeout": 7_200, "ask": "in_order", "key": "steps/order/1"}
    api("POST", "runs", body=begin | {"queued": True})
    page = visit(window(), raftcoord_cluster, "transactions")
    expect(page.locator("td .badge")).to_have_text("queued")
    page.get_by_role("link", name="steps/order/1").click()
    summary, step = page.locator(".summary"), page.locator(".timeline .badge")
    expect(summary).to_contain_text("the timeout starts when a worker first claims the run")
    expect(step).to_have_text("waits for a worker")
    check_layout(page)
    session = api("POST", "sessions", body={"ttl": 600})["id"]
    api("POST", "runs:claim", body={"prefix": "steps/order/", "owner": "w", "session": session})
    expect(summary.locator(".badge")).to_have_text("open")
    expect(summary).to_contain_text(re.compile("Times out in[12] h"))
    expect(step).to_have_text("in progress")


@pytest.mark.parametrize("decision", RunWithHooks.HOOKS)
def test_hook_is_shown_as_a_hook(
    window: Open, raftcoord_cluster: MemoryCluster, raftcoord_client: Client, decision: str
) -> None:
    run = RunWithHooks(raftcoord_client)
    page = visit(window(), raftcoord_cluster, "transactions?state=all")
    row = page.get_by_role("row", name="steps/order/1")
    expect(row).to_contain_text("at a")
    hook = run.reach_hook(decision)
    expect(row).to_contain_text(f"at {hook}")
    run.send("failures", participant=hook, decision=decision, error="down")
    expect(row).to_contain_text(f"{hook}: down")
    page.get_by_role("link", name="steps/order/1").click()
    item = page.locator(".timeline > li", has_text=hook)
    expect(item).to_contain_text("failing")
    expect(item).to_contain_text("hook failed")
    expect(page.locator(".timeline")).to_contain_text("not called")
    expect(open_dialog(page)).to_contain_text(f"by hand: {hook}")
    run.send("failures", participant=hook, decision=decision, error="app.StepRefused: no address")
    run.send("acks", participant=hook, decision=decision)
    expect(item.locator("h3")).to_contain_text("refused")
