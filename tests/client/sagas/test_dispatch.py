"""A worker gets its runs from claims, and a program notices only the speed."""

import asyncio
import contextvars
import threading
from collections import Counter

import pytest

from raftcoord.client import Forbidden, Saga, StepRefused
from raftcoord.client.extensions import request
from raftcoord.client.sagas import attempts, backoff, claims, dispatch
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.commands import ClaimRun, Envelope, encode
from raftcoord.errors import LimitReached, Malformed, OutcomeUnknown, UpgradeUnfinished
from tests.client.harness import WAIT_TIMEOUT
from tests.client.sagas.helpers import PATIENT, Hooked, Order, finish, working
from tests.cluster.harness import wait_for

HOUR = 3_600


@pytest.fixture
def sent(monkeypatch):
    """Count the requests about runs by the last word of their path. No claim times out."""
    monkeypatch.setattr(dispatch, "WAIT", WAIT_TIMEOUT)
    counts, send = Counter(), ClusterConnection.request

    def counting(connection, method, target, *arguments, **options):
        if "/sessions" not in target:
            word = target.partition("?")[0].rpartition("/")[2]
            counts["read" if method == "GET" else word] += 1
        return send(connection, method, target, *arguments, **options)

    monkeypatch.setattr(ClusterConnection, "request", counting)
    return counts


def locks(cluster):
    return cluster.do(lambda server: list(server.machine.locks.table.rows))


def await_claims(cluster, count=None):
    counts = range(1, dispatch.MAX_CLAIMS + 1) if count is None else [count]
    cluster.until(lambda server: server.gateway.due_runs.waiters in counts)


def await_release(cluster):
    cluster.until(lambda server: not server.machine.locks.table.rows)


@pytest.mark.parametrize(
    ("kind", "script", "calls", "requests"),
    [
        (Order, {}, "xbc", {"steps": 3}),
        (Hooked, {}, "xbMN", {"steps": 4}),
        (Order, {"b": [StepRefused()] * 10}, "xbBX", {"steps": 4, "read": 1}),
        (Hooked, {"b": [StepRefused()] * 10}, "xbBXZ", {"steps": 5, "read": 1}),
    ],
)
def test_a_backlog_costs_one_request_for_each_function(
    cluster, client, sent, kind, script, calls, requests
):
    order = kind(**script)
    for _ in range(10):
        order.start(client)
    sent.clear()
    with working(order, client, concurrency=1):
        cluster.until(lambda server: server.machine.transactions.count()["over"] == 10)
        await_release(cluster)
    assert order.calls == 10 * calls
    assert sent.pop("runs:claim") <= 3, "the first run, the wait after the last, and the stop"
    assert sent == {word: 10 * count for word, count in requests.items()}


@pytest.mark.parametrize(
    "script",
    [
        {"x": [{"n": 1.0}], "b": [float("nan")]},
        {"x": [OSError(), 1]},
        {"x": ["x" * 20_000], "b": [lambda message: message.dropped_results]},
        {"x": [1], "b": [StepRefused("no")]},
        {"M": [OSError()]},
    ],
)
def test_run_returns_what_a_read_would(driver, script):
    """Its view has only its own reports and their responses."""

    def seen(run):
        attempts = {name: len(each) for name, each in run.attempts.items()}
        return run.decision, run.reason, run.finished, run.results, run.dropped_results, attempts

    async def scenario(d):
        copied = {name: list(actions) for name, actions in script.items()}
        run = await d.call(Hooked(options={"retry_interval": 0.01}, **copied).run(d.client))
        derived = seen(run)
        await d.call(run.wait(0))
        assert derived == seen(run)

    driver.run(scenario)


@pytest.mark.parametrize("failures", [0, 1])
def test_run_executes_its_own_run_beside_an_idle_worker(cluster, client, failures):
    """The clock of the node's queues stands still, so that a slow machine makes no difference."""

    def freeze(server):
        time = server.gateway.due_runs.now()
        server.gateway.due_runs.now = lambda: time

    cluster.do(freeze)
    others = Order("x")
    own = Order("x", options={"retry_interval": 0.01}, x=[OSError()] * failures)
    with working(others, client):
        await_claims(cluster)
        for _ in range(10):
            assert own.run(client).finished
        assert finish(others.start(client)) == "commit"
    assert (own.calls, others.calls) == ((10 + failures) * "x", "x")


@pytest.mark.parametrize("remedy", ["advance", "retry"])
def test_a_waiting_worker_notices_the_end_of_a_backoff(cluster, client, remedy):
    order = Saga("order", timeout=3 * HOUR, **PATIENT)
    outcomes = [None, OSError()]

    @order.step
    def pay(message):
        if error := outcomes.pop():
            raise error

    with working(order, client):
        run = order.start(client)
        wait_for(lambda: len(outcomes) == 1, "the first attempt")
        await_release(cluster)
        assert run.wait(0) is None
        cluster.advance(HOUR) if remedy == "advance" else run.retry()
        assert finish(run) == "commit"


def test_a_backoff_ends_although_cluster_time_stands_still(client):
    order = Order(
        "xb", options={"retry_interval": 0.05}, b=[OSError(), StepRefused()], X=[OSError()]
    )
    with working(order, client):
        assert finish(order.start(client)) == "abort"
    assert order.calls == "xbbBXX"


def test_each_run_has_its_own_thread_or_context(driver):
    local, variable = threading.local(), contextvars.ContextVar("run", default=None)
    found = []
    order = Saga("order")

    @order.step
    def note(message):
        found.append((variable.get(), None if is_async else vars(local).get("run")))
        local.run = variable.set(message.transaction)
        if len(found) == 3:
            stop.set()

    is_async = type(driver).__name__ == "AsyncDriver"
    stop = asyncio.Event() if is_async else threading.Event()

    async def scenario(d):
        for _ in range(3):
            await d.call(order.start(d.client))
        await d.call(order.work(d.client, concurrency=1, stop=stop))

    driver.run(scenario)
    assert found == [(None, None)] * 3


def test_first_message_of_an_asyncio_worker_names_the_cluster(cluster, client):
    stop, names = asyncio.Event(), []
    order = Order("x", x=[lambda message: names.append(message.cluster) or stop.set()])
    order.start(client)

    async def main():
        async with cluster.async_client() as other:
            await order.work(other, stop=stop)

    asyncio.run(main())
    assert names == ["test"]


def test_a_worker_whose_threads_all_hang_gets_no_runs(cluster, client):
    returns = threading.Event()
    hanging = Order("x", x=[lambda message: returns.wait(WAIT_TIMEOUT)] * 2)
    healthy = Order("x")
    with working(hanging, client, concurrency=2):
        try:
            hanging.start(client)
            hanging.start(client)
            wait_for(lambda: hanging.calls == "xx", "both steps")
            await_claims(cluster, 0)
            runs = [healthy.start(client) for _ in range(5)]
            with working(healthy, client):
                assert [finish(run) for run in runs] == ["commit"] * 5
        finally:
            returns.set()
    assert (hanging.calls, healthy.calls) == ("xx", "xxxxx")


def test_a_worker_whose_event_loop_is_blocked_gives_its_runs_back(cluster, client, monkeypatch):
    monkeypatch.setattr(dispatch, "PICK_UP", 0.01)
    monkeypatch.setattr(dispatch, "WAIT", WAIT_TIMEOUT)
    blocked, healthy = Order("x"), Order("x")

    async def main():
        async with cluster.async_client() as other:
            stop = asyncio.Event()
            job = asyncio.create_task(blocked.work(other, concurrency=1, stop=stop))
            await asyncio.to_thread(await_claims, cluster)
            run = blocked.start(client)  # from here on, the loop is blocked
            with working(healthy, client):
                assert finish(run) == "commit"
            stop.set()
            await job

    asyncio.run(main())
    assert (blocked.calls, healthy.calls) == ("", "x")


def test_a_worker_does_not_repeat_its_own_running_step_after_losing_the_lock(cluster, client):
    returns = threading.Event()
    order = Order("xb", x=[lambda message: returns.wait(WAIT_TIMEOUT)])
    with working(order, client):
        try:
            run = order.start(client)
            wait_for(lambda: order.calls, "the step")
            cluster.end_sessions()
            cluster.until(lambda server: server.gateway.saga_runs.holders(run.id) >= 2)
            await_release(cluster)
        finally:
            returns.set()
        assert finish(run) == "commit"
    assert order.calls == "xb"


def test_a_worker_stops_a_run_whose_lock_is_released_by_force(cluster, client):
    def force(message):
        request(client, "DELETE", f"/v1/locks/steps%2Forder%2F{message.transaction}")
        cluster._renew_leases()

    order = Order("xb", name="order", x=[force])
    assert order.run(client, wait=0).decision is None
    assert order.calls == "x"


def test_a_worker_that_lacks_a_step_leaves_it_to_the_others(cluster, client):
    older, newer = Order("x"), Order("xb")
    with working(older, client):
        await_claims(cluster)
        runs = [newer.start(client) for _ in range(10)]
        wait_for(lambda: older.calls == "x" * 10, "the known steps")
        with working(newer, client):
            assert [finish(run) for run in runs] == ["commit"] * 10
    assert not any(run.attempts["b"] for run in runs)


def test_a_step_that_no_worker_has_fails_after_a_while(cluster, client):
    older, newer = Order("x"), Saga("an ä+order", **PATIENT)
    newer.step(print, name="b")
    with working(older, client):
        await_claims(cluster)
        run = newer.start(client)
        assert not locks(cluster)
        cluster.advance(15)
        wait_for(lambda: run.wait(0) or run.attempts["b"], "the failure")
    assert "this process has no step 'b'" in run.attempts["b"][0]["text"]


def test_a_stop_leaves_no_run_locked_whose_claim_it_interrupts(cluster, client, monkeypatch):
    """The response to the claim is on its way when the worker stops."""
    is_claimed, send = threading.Event(), ClusterConnection.request

    async def delayed(connection, method, target, body=None, **options):
        response = await send(connection, method, target, body, **options)
        if target == claims.CLAIM and "id" not in body and response.value["run"]:
            is_claimed.set()
            await asyncio.Event().wait()
        return response

    monkeypatch.setattr(ClusterConnection, "request", delayed)
    monkeypatch.setattr(dispatch, "CLEAN_UP_WAIT", WAIT_TIMEOUT)
    order = Order()
    with working(order, client):
        order.start(client)
        assert is_claimed.wait(WAIT_TIMEOUT)
    assert (locks(cluster), order.calls) == ([], "")


@pytest.mark.parametrize("error", [KeyboardInterrupt, asyncio.CancelledError])
def test_an_interrupted_run_releases_its_claim(cluster, client, monkeypatch, error):
    send = ClusterConnection.request

    async def interrupted(connection, method, target, body=None, **options):
        response = await send(connection, method, target, body, **options)
        if target == claims.CLAIM and body["id"]:
            raise error
        return response

    async def main():
        async with cluster.async_client() as other:
            with pytest.raises(error):
                await Order().run(other)
            await_release(cluster)

    monkeypatch.setattr(ClusterConnection, "request", interrupted)
    if error is KeyboardInterrupt:
        with pytest.raises(error):
            Order().run(client)
        await_release(cluster)
    else:
        asyncio.run(main())


def test_a_claim_that_is_executed_after_its_repetition_leaves_no_run_locked(
    cluster, client, monkeypatch
):
    lost, send = [], ClusterConnection.request

    async def losing(connection, method, target, body=None, **options):
        if target == claims.CLAIM and not lost:
            lost.append(body)
            raise OutcomeUnknown("no response")
        return await send(connection, method, target, body, **options)

    monkeypatch.setattr(ClusterConnection, "request", losing)
    monkeypatch.setattr(claims, "CHECK_DELAYS", (0.01,) * 6_000)
    order = Order("x", options=PATIENT, x=[OSError()])
    run = order.run(client, wait=0)
    late = encode(Envelope("late", 1, 0, 0, "", ClaimRun(**lost[0])))
    cluster.do(lambda server: server.node.append(late))
    assert cluster.do(lambda server: server.gateway.saga_runs.holders(run.id)) == 2
    await_release(cluster)


@pytest.mark.parametrize("is_retried", [True, False])
def test_a_lost_response_to_the_last_step_loses_no_next_run(
    cluster, client, monkeypatch, is_retried
):
    lost, send = [], ClusterConnection.request

    async def losing(connection, method, target, body=None, **options):
        response = await send(connection, method, target, body, **options)
        if target.endswith("/steps") and not lost:
            lost.append(response.value["next"]["transaction"]["id"])
            if not is_retried:
                raise OutcomeUnknown("no response")
            return await send(connection, method, target, body, **options)
        return response

    monkeypatch.setattr(ClusterConnection, "request", losing)
    order = Order("x")
    runs = [order.start(client) for _ in range(3)]
    with working(order, client, concurrency=1):
        assert [finish(run) for run in runs] == ["commit"] * 3
    assert (lost, order.calls, locks(cluster)) == ([runs[1].id], "xxx", [])


def test_a_job_that_ends_the_worker_leaves_no_run_locked(cluster, client):
    order = Order("x", x=[None, SystemExit()])
    for _ in range(20):
        order.start(client)
    with pytest.raises(SystemExit):
        order.work(client, concurrency=4)
    await_release(cluster)


def test_work_returns_when_its_client_is_closed(cluster):
    with cluster.client() as client, working(Order(), client) as job:
        await_claims(cluster)
        client.close()
        assert job.result(WAIT_TIMEOUT) is None


def test_a_worker_outlasts_an_outage(cluster, caplog):
    order = Order("x")
    with cluster.client(retry_timeout=0.1) as client, working(order, client):
        await_claims(cluster)
        cluster.do(lambda server: setattr(server.gateway, "is_open", False))
        cluster.hang_up()
        wait_for(lambda: "cannot claim the runs of" in caplog.text, "the warning")
        cluster.do(lambda server: setattr(server.gateway, "is_open", True))
        with cluster.client() as other:
            assert finish(order.start(other)) == "commit"


def test_a_worker_without_any_rule_still_fails_at_once(cluster, client):
    admin = request(client, "POST", "/v1/access:begin", {"identity": "admin"}).value["credential"]
    with cluster.client(credential=admin) as operator:
        request(operator, "PUT", "/v1/identities/nobody", {"roles": []})
        created = request(operator, "POST", "/v1/identities/nobody/credentials", {})
    with cluster.client(credential=created.value["credential"]) as other:
        with pytest.raises(Forbidden):
            Order().work(other)


CALLS = {
    "run": lambda order, client: order.run(client, key="eu-1"),
    "work": lambda order, client: order.work(client),
    "work once": lambda order, client: order.work(client, once=True),
}


@pytest.mark.parametrize("call", [*CALLS, "start"])
def test_a_cluster_without_the_routes_of_runs_is_an_error(client, monkeypatch, call):
    order, send = Order(), ClusterConnection.request
    order.start(client)

    def without_routes(connection, method, target, *arguments, **options):
        return send(connection, method, target.replace("/runs", "/unknown"), *arguments, **options)

    monkeypatch.setattr(ClusterConnection, "request", without_routes)
    with pytest.raises(UpgradeUnfinished, match=r"POST /v1/runs.* upgrade all nodes"):
        CALLS.get(call, Order.start)(order, client)
    assert order.calls == ""


def test_a_worker_outlasts_a_full_cluster(client, monkeypatch, caplog):
    errors, send = [LimitReached("full")], ClusterConnection.request

    async def full(connection, method, target, *arguments, **options):
        if target == claims.CLAIM and errors:
            raise errors.pop()
        return await send(connection, method, target, *arguments, **options)

    monkeypatch.setattr(ClusterConnection, "request", full)
    monkeypatch.setattr(dispatch, "PAUSE", 0.01)
    order = Order()
    with working(order, client):
        assert finish(order.start(client)) == "commit"
    assert "retrying: full" in caplog.text


def test_a_name_that_is_too_long_for_a_claim_is_refused_at_once(client):
    assert Order(name="o" * 231).run(client, key="1").finished
    with pytest.raises(Malformed, match="239 bytes"):
        Order(name="o" * 232)


def test_an_idle_worker_has_one_short_claim(cluster, client, monkeypatch):
    """If the worker freezes, each of its waiting claims can still lock a run."""
    begun, waiting, claim_due = [], set(), claims.Holder.claim_due

    async def counting(holder, wait):
        waiting.add(holder)
        begun.append((wait, len(waiting)))
        try:
            await claim_due(holder, min(wait, 0.01))
        finally:
            waiting.remove(holder)

    monkeypatch.setattr(claims.Holder, "claim_due", counting)
    order = Order("x")
    with working(order, client):
        finish(order.start(client))
        count = len(begun) + 3 * dispatch.MAX_CLAIMS
        wait_for(lambda: len(begun) > count + 5, "further claims")
    assert set(begun[count:]) == {(1, 1)}


def identity_with(cluster, client, rules):
    """Enable access control, and return a client whose rules are these (verb, kind, prefix)."""
    admin = request(client, "POST", "/v1/access:begin", {"identity": "admin"}).value["credential"]
    listed = [dict(zip(("verb", "kind", "prefix"), rule, strict=True)) for rule in rules]
    with cluster.client(credential=admin) as operator:
        request(operator, "PUT", "/v1/roles/eu", {"rules": listed})
        request(operator, "PUT", "/v1/identities/eu", {"roles": ["eu"]})
        created = request(operator, "POST", "/v1/identities/eu/credentials", {})
    return cluster.client(credential=created.value["credential"])


def test_the_two_documented_rules_are_enough(cluster, client):
    order = Order("x", "order", {"prefix": "shop/", "retry_interval": 0.01}, x=[OSError()])
    rules = [("write", kind, "shop/steps/order/") for kind in ("transactions", "locks")]
    with identity_with(cluster, client, rules) as other:
        assert order.run(other).finished
        run = order.start(other)
        order.work(other, once=True)
        assert run.wait(0) == "commit"
        with working(order, other):
            assert finish(order.start(other)) == "commit"


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(("keys", "lock_names"), [("eu-", ""), ("", "other")])
def test_a_refused_claim_names_both_rules(cluster, client, call, keys, lock_names):
    order = Order(name="order")
    order.start(client, key="eu-1")
    rules = [
        ("read", "transactions", "steps/order/"),
        ("write", "transactions", f"steps/order/{keys}"),
        ("write", "locks", f"steps/order/{lock_names}"),
    ]
    with identity_with(cluster, client, rules) as other, pytest.raises(Forbidden) as raised:
        CALLS[call](order, other)
    assert "`write transactions steps/order/` and `write locks steps/order/`" in str(raised.value)
    assert ("has begun" in str(raised.value)) == (call == "run")
    assert order.calls == ""


def test_an_unrecorded_failure_delays_the_worker_that_saw_it(cluster, client, monkeypatch):
    send = ClusterConnection.request

    async def losing(connection, method, target, *arguments, **options):
        if target.endswith("/failures"):
            raise OutcomeUnknown("no response")
        return await send(connection, method, target, *arguments, **options)

    def has_had_three_holders():
        cluster.do(lambda server: server.gateway.due_runs.skip(1))
        return (cluster.do(lambda server: server.gateway.saga_runs.holders(run.id)) or 3) >= 3

    monkeypatch.setattr(ClusterConnection, "request", losing)
    order = Order("x", options=PATIENT, x=[OSError()])
    run = order.start(client)
    with working(order, client):
        wait_for(lambda: order.calls, "the first attempt")
        wait_for(has_had_three_holders, "further claims of the run")
    assert (order.calls, run.wait(0)) == ("x", None)


def test_late_results_are_dropped_only_when_their_runs_have_finished(cluster, client, monkeypatch):
    def charge(message):
        client.attach(message.transaction).rollback()
        return message.transaction

    def refund(message):
        refunded.append(message.results.get("x"))

    monkeypatch.setattr(backoff, "MAX_REMEMBERED", 2)
    monkeypatch.setattr(attempts, "UNCHECKED_RESULTS", 2)
    kept, refunded, execute = [], [], attempts.Attempts.execute

    async def counting(self, *arguments, **options):
        await execute(self, *arguments, **options)
        kept.append(len(self._late_results))

    monkeypatch.setattr(attempts.Attempts, "execute", counting)
    undos = [OSError()] * 10 + [refund] * 5
    order = Order("x", options=PATIENT, x=[charge] * 10, X=undos)
    runs = [order.start(client) for _ in range(10)]
    with working(order, client, concurrency=1):
        wait_for(lambda: len(kept) == 10, "the failed undos")
        for run in runs[5:]:
            request(client, "POST", f"/v1/transactions/{run.id}/forget")
        for run in runs[:5]:
            run.retry()
            finish(run)
        for _ in range(3):
            finish(order.start(client))
    assert refunded == [run.id for run in runs[:5]]
    assert kept[-1] <= 2
