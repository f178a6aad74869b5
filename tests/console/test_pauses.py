"""Runs that wait for a signal or a second undo, or have a row, in a real browser."""

import re

import pytest
from playwright.sync_api import Locator, Page, expect

from raftcoord.client import Client
from raftcoord.shared.saga_hooks import GATE, RECORD
from raftcoord.testing import MemoryCluster
from tests.console.helpers import Open, check_layout, visit
from tests.server.operations.saga_runs import DAY, Run, RunWithRow

KEY = "steps/order/1"
LONG = 2.5 * 3_600 + DAY
"""A pause that is shown as 1 day and 2 hours, however slowly a test runs."""
TEXTS = {
    "en-US": {
        "waiting": "waiting",
        "wait": "1 d 2 h left for the signal paid",
        "no worker": "none is needed now",
        "steps": ["done", "done", "waits for its signal"],
        "deadline": "deadline in 1 d 2 h, at about ",
        "due": "waits for a worker",
        "timed out": "paid refused or timed out",
        "settling": "settling",
        "second undo": "undone; second undo in 1 d 2 h",
        "undos": ["undone", "undone, awaits its second undo", "not started"],
        "undo failing": "undo failing",
    },
    "zh-CN": {
        "waiting": "等待信号",
        "wait": "还剩 1 天 2 小时等待信号 paid",
        "no worker": "目前不需要工作进程",
        "steps": ["已完成", "已完成", "等待信号"],
        "deadline": "1 天 2 小时后截止，约为 ",
        "due": "等待工作进程",
        "timed out": "paid 已拒绝或等待超时",
        "settling": "等待再次撤销",
        "second undo": "已撤销；1 天 2 小时后再撤销一次",
        "undos": ["已撤销", "已撤销，等待再次撤销", "未开始"],
        "undo failing": "撤销出错",
    },
}
each_locale = pytest.mark.parametrize("locale", TEXTS)


@pytest.fixture
def run(raftcoord_client: Client) -> RunWithRow:
    return RunWithRow(raftcoord_client, timeout=2 * LONG)


def dialog_of(page: Page, action: str) -> Locator:
    page.get_by_role("button", name=f"{action}: {KEY}").click()
    return page.get_by_role("dialog")


@each_locale
def test_waiting_run_is_healthy_until_its_deadline(
    window: Open, raftcoord_cluster: MemoryCluster, run: RunWithRow, locale: str
) -> None:
    texts = TEXTS[locale]
    run.begin_wait(LONG)
    page = visit(window(locale=locale), raftcoord_cluster, "transactions")
    row = page.get_by_role("row", name=KEY)
    expect(row.locator(".badge")).to_have_text(texts["waiting"])
    expect(row).to_contain_text(texts["wait"])
    expect(row.get_by_role("button")).to_have_count(1)  # roll back, but no retry
    check_layout(page)
    page.get_by_role("link", name=KEY).click()
    expect(page.locator(".summary")).to_contain_text(texts["wait"])
    expect(page.locator(".summary")).to_contain_text(texts["no worker"])
    expect(page.locator(".timeline .badge")).to_have_text(texts["steps"])
    expect(page.locator(".timeline")).to_contain_text(texts["deadline"])
    expect(page.locator("main :is(.ill, .warn)")).to_have_count(0)
    check_layout(page)
    raftcoord_cluster.advance(LONG + 1)
    expect(page.locator(".timeline .badge").last).to_have_text(texts["due"])
    run.send("votes", participant="paid", vote="abort")
    expect(page.locator(".summary")).to_contain_text(texts["timed out"])


@each_locale
def test_run_settles_once_only_its_second_undo_is_left(
    window: Open, raftcoord_cluster: MemoryCluster, run: RunWithRow, locale: str
) -> None:
    texts = TEXTS[locale]
    run.undo_once(LONG)
    run.send("acks", participant="a")
    page = visit(window(locale=locale), raftcoord_cluster, "transactions?state=undoing")
    row = page.get_by_role("row", name=KEY)
    expect(row.locator(".badge")).to_have_text(texts["settling"])
    expect(row).to_contain_text(texts["second undo"])
    page.get_by_role("link", name=KEY).click()
    expect(page.locator(".timeline .badge")).to_have_text(texts["undos"])
    expect(page.locator("main :is(.ill, .warn)")).to_have_count(0)
    run.fail("b", "abort")
    expect(page.locator(".timeline .badge.ill")).to_have_text(texts["undo failing"])


def test_actions_say_what_happens_to_a_paused_run(
    window: Open, raftcoord_cluster: MemoryCluster, raftcoord_client: Client, run: RunWithRow
) -> None:
    RunWithRow(raftcoord_client, "2").begin_wait(LONG)
    page = visit(window(), raftcoord_cluster, "transactions?state=all")
    expect(dialog_of(page, "Roll back")).to_contain_text("Its row accepts signals until")
    page.keyboard.press("Escape")
    run.undo_once(LONG)
    row = page.get_by_role("row", name=KEY)
    expect(row).to_contain_text("at undo a")
    page.get_by_role("button", name="Retry all failing").click()
    expect(page.get_by_text("None of these transactions is failing")).to_be_attached()
    expect(dialog_of(page, "Forget")).to_contain_text("the relay will mark it lost")
    page.keyboard.press("Escape")
    run.send("acks", participant="a")
    expect(row).to_contain_text("settling")
    dialog = dialog_of(page, "Forget")
    expect(dialog).to_contain_text("none takes effect late: b.")
    expect(dialog).not_to_contain_text(re.compile("lost|stays done"))


def test_built_in_participant_is_explained_while_it_holds_up_the_run(
    window: Open, raftcoord_cluster: MemoryCluster, raftcoord_client: Client, run: RunWithRow
) -> None:
    cancelled = RunWithRow(raftcoord_client, "2")
    cancelled.reach_gate()
    cancelled.send("rollback")
    run.reach_gate()
    run.fail(GATE)
    page = visit(window(), raftcoord_cluster, f"transactions/{run.id}")
    names = page.locator(".timeline h3 .name")
    expect(names).to_have_text(["a", "b", "paid", f"{GATE} [built in, updates the run's row]"])
    run.reach_record()
    record = f"{RECORD} [built in, records the commit in the run's row]"
    expect(names).to_have_text(["a", "b", "paid", record])
    check_layout(page)
    expect(dialog_of(page, "Forget")).not_to_contain_text("hooks")
    page.keyboard.press("Escape")
    page.goto(f"http://{raftcoord_cluster.address}/#/transactions/{cancelled.id}")
    expect(page.locator(".summary")).to_contain_text("cancelled or rolled back")
    expect(names).to_have_text(["a", "b", "paid"])


def test_shrunk_run_names_its_refusing_step_only_as_the_reason(
    window: Open, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    run = Run(raftcoord_client, "1")
    run.send("votes", participant="a", vote="abort")
    run.send("acks", participant="a")
    run.send("forget")
    page = visit(window(), raftcoord_cluster, f"transactions/{run.id}")
    expect(page.locator("main")).to_contain_text("The details were deleted")
    expect(page.locator(".summary")).to_contain_text("a refused")
    expect(page.locator(".timeline")).to_have_count(0)
