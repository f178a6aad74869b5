"""Headline figures for the README and `docs/zh.md`: locks, keys, sagas and failover."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from bench.report.manual import MISSING, NEW_TASKS, THREAD, Row, both, measured
from bench.report.results import OURS, Figure, Results
from bench.report.tables import UNCLEAR, Grid, compare, number

ETCD, REDIS = "etcd", "redis"
NAMES = {ETCD: "etcd", REDIS: "Redis"}
RATES = {
    THREAD._replace(label="thread"): ETCD,
    NEW_TASKS._replace(label="tasks"): ETCD,
    Row("gets", "keys", "get, leader, native : gRPC"): ETCD,
    THREAD._replace(label="redis"): REDIS,
}
"""Each headline rate of a scenario → the system that it is compared with."""
FAILURES = (
    Row("killed", "failover", "killed (SIGKILL)"),
    Row("silent", "failover", "silent (SIGSTOP)"),
)


class Wording(NamedTuple):
    """The texts of the section in one language.

    Attributes:
        rates: label of a rate → its text, in the order of the table.
        failures: label of a failure → its sentence.
    """

    heads: list[str]
    rates: dict[str, str]
    failures: dict[str, str]
    unclear: str
    conditions: str


ENGLISH = Wording(
    heads=["per second", OURS, "other system", "ratio"],
    rates={
        "thread": "lock+unlock from one Python thread",
        "redis": "the same, beside Redis",
        "tasks": "lock+unlock from 64 asyncio tasks",
        "sagas": "runs of a saga with three `db=` steps, one worker",
        "checkouts": "the same, with a wait for a webhook",
        "gets": "key get over HTTP, 64 connections",
    },
    failures={
        "killed": "If the leader is killed, writes resume after {ours} s (etcd: {theirs} s).",
        "silent": "If the leader goes silent, they resume after {ours} s (etcd: {theirs} s).",
    },
    unclear=UNCLEAR,
    conditions="These are medians of {rounds} rounds, with all nodes and the load on {cores} cores "
    "({cpu}). The rates use {etcd} through gRPC. Redis and DBOS's PostgreSQL run as single nodes, "
    "so they replicate nothing.",
)
CHINESE = Wording(
    heads=["每秒次数", OURS, "其他系统", "比值"],
    rates={
        "thread": "加锁并解锁，单个 Python 线程",
        "redis": "同上，与 Redis 比较",
        "tasks": "加锁并解锁，64 个 asyncio 任务",
        "sagas": "执行有三个 `db=` 步骤的 Saga，一个工作进程",
        "checkouts": "同上，并等待一个 webhook",
        "gets": "通过 HTTP 读取键，64 个连接",
    },
    failures={
        "killed": "主节点被杀死后，写入在 {ours} 秒后恢复（etcd：{theirs} 秒）。",
        "silent": "主节点失去响应后，写入在 {ours} 秒后恢复（etcd：{theirs} 秒）。",
    },
    unclear="无明显差异",
    conditions="以上是 {rounds} 轮测量的中位数，所有节点和负载共用 {cores} 个核心（{cpu}）。"
    "测量速率时，{etcd} 通过 gRPC 访问。Redis 和 DBOS 的 PostgreSQL 都是单节点，不做复制。",
)
SECTIONS = {"brief": ENGLISH, "brief_zh": CHINESE}
"""Name of a section of a page → its texts."""


def _rates(results: Results) -> dict[str, tuple[Figure, Figure] | None]:
    """Return both figures of each headline rate, by label, if the run has them."""
    orders = results.parts.get("orders")
    rates = {row.label: both(results, row, other) for row, other in RATES.items()}
    return {**rates, **(orders.headlines if orders else {})}


def grid(results: Results, wording: Wording) -> Grid:
    """Return both medians and their ratio for each headline rate."""
    rows, rates = [], _rates(results)
    for label, text in wording.rates.items():
        cells = [MISSING, "", ""]
        if figures := rates.get(label):
            ours, theirs = figures
            found = compare(ours, theirs)
            remark = f" ({wording.unclear})" if found.verdict == UNCLEAR else ""
            other = NAMES.get(theirs.system, theirs.system)
            cells = [number(ours.value), f"{other}: {number(theirs.value)}", found.ratio + remark]
        rows.append([text, *cells])
    return Grid(wording.heads, rows)


def sentences(results: Results, wording: Wording) -> Iterator[str]:
    """Yield the failover times, and the conditions. Raises ValueError if etcd has no figures."""
    shown = measured(results, (*RATES, *FAILURES), ETCD)
    shown += [figure for figures in _rates(results).values() for figure in figures or ()]
    for row in FAILURES:
        if figures := both(results, row, ETCD):
            ours, theirs = (number(figure.value) for figure in figures)
            yield wording.failures[row.label].format(ours=ours, theirs=theirs)
    counts = [len(figure.samples) for figure in shown]
    least, most = min(counts), max(counts)
    yield ""
    yield wording.conditions.format(
        rounds=f"{least}–{most}" if least < most else most,
        cores=results.surroundings["cores"],
        cpu=results.surroundings["cpu"],
        etcd=results.versions[ETCD],
    )
