"""An order ends shipped and charged, or cancelled and not charged, after a fault at any point."""

import json
import logging
import os
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import product

import pytest

from raftcoord.client import Message, StepRefused, Unavailable
from raftcoord.contrib import sql
from raftcoord.errors import OutcomeUnknown
from raftcoord.shared.coroutines import complete
from raftcoord.shared.saga_hooks import is_hook
from tests.contrib.sql.cutting import Cutter
from tests.contrib.sql.databases import on, through
from tests.contrib.sql.programs import Program
from tests.contrib.sql.sagas.shop import (
    CHANGING_PROVIDERS,
    STORIES,
    TIMEOUT,
    TTL,
    WITH_DB,
    Died,
    Point,
    open_shop,
)
from tests.released import V0_7_0, released_build

on_sqlite = through("sqlite", "sqlite async")
ON_SERVERS = "postgres", "postgres asyncpg", "mysql", "mysql asyncmy", "mariadb", "mariadb aiomysql"
MODES = "by id", "waiting"
each_mode = pytest.mark.parametrize("mode", MODES)


@pytest.fixture(autouse=True)
def _no_tracebacks(caplog):
    """Save the time to format thousands of them."""
    caplog.set_level(logging.CRITICAL, "raftcoord")


@pytest.fixture
def mode():
    return "by id"


@pytest.fixture
def shop(database, tables, variant, mode):
    with open_shop(database, variant, mode) as opened:
        yield opened


# The faults. Each takes the shop and the point.


def die(shop, point, *, seconds=TTL + 1, **successor):
    shop.cluster.advance(seconds)  # first, so that the worker has no lock to release
    shop.worker.restart(**successor)
    raise Died


def lose_message(shop, point):
    """Lose a request before the point's work, or a response after it."""
    if not point.is_write:
        raise ConnectionResetError
    raise Unavailable("lost") if point.when == "before" else OutcomeUnknown("lost")


def repeat_write(shop, point, *, meanwhile=None):
    """Send a write again, as the client does after a lost response."""
    if meanwhile is not None:
        meanwhile(shop, point)
    shop.must_repeat = True


def time_out(shop, point):
    shop.cluster.advance(TIMEOUT + 1)


def freeze(shop, point, *, seconds=TTL + 1):
    """Lose the lock, and resume only after the rival has made two attempts."""
    shop.cluster.advance(seconds)
    if point.subject not in WITH_DB:  # the rival would wait for the worker's transaction
        shop.rival.restart()
        for _ in range(2):
            if not shop.is_finished():
                shop.rival.work()


FAULTS = {
    "death": die,
    "death and timeout": partial(die, seconds=TIMEOUT + 1),
    "lost message": lose_message,
    "timeout": time_out,
    "freeze": freeze,
    "freeze and timeout": partial(freeze, seconds=TIMEOUT + 1),
}
REPEATS = {
    "at once": repeat_write,
    "after a freeze": partial(repeat_write, meanwhile=freeze),
    "after a timeout": partial(repeat_write, meanwhile=time_out),
}


def each_order(shop, fault, stories, selects=lambda point: True, **options):
    """Begin an order for each story and selected point, and yield the point of its fault."""
    if fault is time_out:
        options["ttl"] = 10 * TIMEOUT  # the worker keeps its lock
    for story in stories.values():
        for index, point in enumerate(shop.points_of(story, **options)):
            if selects(point):
                shop.worker.restart(**options)
                shop.begin(story, partial(fault, shop), index)
                yield point
                assert shop.order.points[index] == point


@on_sqlite
@each_mode
def test_the_points_surround_each_function_and_each_write(shop):
    found, routes = set(), set()
    for story in STORIES.values():
        found.update(shop.points_of(story))
        routes.update(shop.order.routes)
        shop.check()
        assert story.end in shop.effects()
    hooks = "(on_commit) notify", "(on_commit) ship", "(on_abort) cancel"
    subjects = {
        *("reserve", "release", "charge", "refund", "notify", "ship", "cancel"),
        *("claim", "votes reserve", "votes charge"),  # these include the votes of hooks
        *(f"acks {name}" for name in ("reserve", "charge", *hooks)),
        *("failures charge", "failures (on_commit) notify"),
    }
    assert routes == {"runs:claim", "steps", "failures"}
    assert found == {Point(when, each) for when in ("before", "after") for each in subjects}


def fault_cases(faults):
    """Yield all combinations. Each pair of a fault, a mode and a variant is in the full build."""
    for choice in product(*map(enumerate, (faults, MODES, ("", "async")))):
        indexes, values = zip(*choice, strict=True)
        marks = pytest.mark.before_release if sum(indexes) % 2 else ()
        yield pytest.param(*values, marks=marks)


@on("sqlite")
@pytest.mark.parametrize(("fault", "mode", "variant"), list(fault_cases(FAULTS)))
def test_fault_at_each_point(shop, fault):
    reasons = set()
    for _ in each_order(shop, FAULTS[fault], STORIES):
        shop.finish()
        shop.check()
        reasons.add(shop.run.reason)
        assert "timeout" in fault or shop.order.story.end in shop.effects(), shop.order
    assert reasons == {None, "vote", *(["timeout"] if "timeout" in fault else [])}


def is_response(point):
    """Select the responses to claims and steps, which have no idempotency key to rely on."""
    return point.when == "after" and point.subject.startswith(("claim", "votes", "acks"))


@on_sqlite
@pytest.mark.parametrize("mode", ["waiting"])
@pytest.mark.parametrize("repeat", REPEATS)
def test_each_claim_and_step_can_be_repeated(shop, repeat):
    for _ in each_order(shop, REPEATS[repeat], STORIES, is_response):
        shop.finish()
        shop.check()
        assert "timeout" in repeat or shop.order.story.end in shop.effects(), shop.order


@on_sqlite
@pytest.mark.parametrize("mode", ["next"])
def test_fault_around_the_step_that_claims_the_next_run(shop):
    stories = {"shipped": STORIES["shipped"]._replace(failing=None)}
    points = shop.points_of(stories["shipped"])
    handover = Point("after", "votes greet")
    assert points[points.index(handover) + 1] == Point("before", "reserve"), "no claim in between"
    cases = [(*each, lambda point: "greet" in point.subject) for each in FAULTS.items()]
    cases += [(*each, lambda point: point == handover) for each in REPEATS.items()]
    for name, fault, selects in cases:
        for _ in each_order(shop, fault, stories, selects):
            shop.finish()
            shop.check()
            assert "timeout" in name or "ship" in shop.effects(), shop.order


@on("sqlite")
@pytest.mark.parametrize(
    ("fault", "mode", "variant"), list(fault_cases([die, lose_message, freeze]))
)
def test_payment_is_refunded_if_another_attempt_has_refused(shop, fault):
    refunded = 0
    for _ in each_order(shop, fault, CHANGING_PROVIDERS, lambda point: "charge" in point.subject):
        shop.finish()
        shop.check()
        refunded += shop.order.has_charged and shop.run.refused_by == "charge"
    assert refunded >= 4


def is_near_a_commit(point):
    """Select the points inside a transaction, and the one that follows its commit."""
    is_reported = point.subject.endswith(("reserve", " (on_commit) ship", " cancel"))
    return point.subject in WITH_DB if point.when == "after" else point.is_write and is_reported


@through(*ON_SERVERS, deferred=["mysql", "mariadb aiomysql"])
def test_fault_around_each_commit_of_a_server(shop):
    stories = {name: story._replace(failing=None) for name, story in STORIES.items()}
    for fault in die, FAULTS["death and timeout"]:
        reached = set()
        for point in each_order(shop, fault, stories, is_near_a_commit):
            shop.finish()
            shop.check()
            reached.add(point.subject)
        assert reached >= {*WITH_DB, "votes reserve", "acks reserve", "acks (on_commit) ship"}


@through(*ON_SERVERS, deferred=["mariadb"])
def test_connection_lost_at_each_statement_of_a_commit(database, tables, variant):
    with ExitStack() as stack:
        cutter = stack.enter_context(closing(Cutter(database)))
        opening = open_shop(database, variant, "by id", through=cutter.database)
        shop = stack.enter_context(opening)
        cutting = stack.enter_context(ExitStack())
        shop.on_write = cutting.close

        def cut(at, point):
            cutting.enter_context(cutter.cutting(*at))

        for name, function, times_out in (
            ("shipped", "reserve", False),
            ("shipped", "reserve", True),
            ("shipped", "ship", False),
            ("sold out", "reserve", False),
            ("declined", "release", False),
            ("declined", "cancel", False),
        ):
            story = STORIES[name]._replace(failing=None)
            index = shop.points_of(story).index(Point("after", function))
            calls = set()
            for at in cutter.cuts():
                shop.begin(story, partial(cut, at), index)
                shop.worker.work()
                if times_out:
                    shop.cluster.advance(TIMEOUT + 1)
                shop.finish()
                shop.check()
                assert times_out or story.end in shop.effects(), shop.order
                if cutter.has_cut:
                    calls.add(shop.order.calls["release" if times_out else function])
            assert name == "sold out" or len(calls) == 2, "cuts before and after the commit"


# Deployments. With `vote_attempts=1`, a single failure that is blamed on a step aborts the run.


def assert_only_hooks_wait(shop):
    """Assert that a worker without the hooks has neither skipped one nor stopped for one."""
    order = shop.order
    done = {"(on_commit) notify": order.mails, "(on_commit) ship": "ship" in shop.effects()}
    if shop.run.wait(0) == "abort":
        done = {"(on_abort) cancel": order.story.end in shop.effects()}
    pending = shop.pending()
    assert {name for name in done if not done[name]} <= set(pending), order
    assert set(pending) <= set(done), order


@on_sqlite
def test_rollback_to_code_without_hooks_delays_only_the_hooks(shop):
    for _ in each_order(shop, partial(die, hooks="absent"), STORIES, is_after, vote_attempts=1):
        work_until_fault(shop)
        for _ in range(3):  # a failing undo, its retry, and the second undo
            shop.worker.work()
        assert_only_hooks_wait(shop)
        shop.worker.restart()
        shop.finish()
        shop.check()
        assert shop.order.story.end in shop.effects(), shop.order


@on_sqlite
@pytest.mark.parametrize(("before", "after"), [("absent", "active"), ("active", "retired")])
def test_run_keeps_the_hooks_that_it_began_with(shop, before, after):
    for _ in each_order(shop, partial(die, hooks=after), STORIES, is_after, hooks=before):
        shop.finish()
        shop.check(has_hooks=before == "active")
    shop.points_of(STORIES["shipped"], hooks=after)
    shop.check(has_hooks=after == "active")


def is_after(point):
    """Select half of the points. A successor cannot tell the others from those before them."""
    return point.when == "after"


def work_until_fault(shop):
    with suppress(Died):  # `each_order` checks that the fault is reached
        for _ in range(2):
            shop.worker.work()


OLD_WORKER = """
import json, logging, sys, msgspec, raftcoord
from raftcoord.client import Client, Saga, StepRefused

def call_parent(message):
    print(msgspec.json.encode(message).decode(), flush=True)
    outcome, result = json.loads(input())
    if outcome != "returned":
        raise StepRefused(result) if outcome == "refused" else OSError
    return result

assert raftcoord.__version__ == "0.7.0"
logging.disable()
saga = Saga("checkout")
for name in "reserve", "charge":
    saga.step(call_parent, name=name).undo(call_parent)
with Client(sys.argv[1]) as client:
    while sys.stdin.readline():
        saga.work(client, once=True)
        print("null", flush=True)
"""


@contextmanager
def old_worker(shop, database):
    """Yield a function that makes one pass of a worker of 0.7.0, whose steps run here."""
    environment = {**os.environ, "PYTHONPATH": str(released_build(V0_7_0))}
    command = [sys.executable, "-P", "-c", OLD_WORKER, shop.cluster.address]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    db = database.connect()

    def call(message):
        if message.participant == "charge":
            name = "refund" if message.decision else "charge"
            shop.order.calls[name] += 1
            return complete(getattr(shop, name)(message))
        with sql.step(db, message) as step:
            if step.undo:
                message.results["reserve"] = step.result
                complete(shop.release(message, Program(db, "")))
            elif step.do:
                try:
                    step.result = complete(shop.reserve(message, Program(db, "")))
                except StepRefused as refusal:
                    step.refuse(refusal.result)
        if step.response.status == 409:
            raise StepRefused(step.result)
        return step.result

    def work():
        print(file=process.stdin, flush=True)
        while fields := json.loads(process.stdout.readline()):
            try:
                outcome = "returned", call(Message(**fields))
            except StepRefused as refusal:
                outcome = "refused", refusal.result
            print(json.dumps(outcome), file=process.stdin, flush=True)

    with subprocess.Popen(command, env=environment, **pipes) as process:
        yield work


@through("sqlite")
def test_worker_of_0_7_0_neither_skips_a_hook_nor_aborts_the_run(shop, database):
    stories = {name: story._replace(failing=None) for name, story in STORIES.items()}
    waits = set()
    with old_worker(shop, database) as work:
        for fault, undo in (die, "overtake"), (FAULTS["death and timeout"], "in_order"):
            for _ in each_order(shop, fault, stories, vote_attempts=1, undo=undo):
                work_until_fault(shop)
                work()
                work()
                shop.run.wait(0)
                waits.add((shop.run.decision, any(map(is_hook, shop.pending()))))
                shop.finish()
                shop.check()
                assert fault is not die or shop.order.story.end in shop.effects(), shop.order
    assert waits >= {(None, True), ("commit", True), ("abort", True)}
