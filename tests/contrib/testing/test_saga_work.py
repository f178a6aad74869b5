"""The fixture `raftcoord_work` in projects that use pytest-django, pytest-asyncio and anyio."""

import os
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.contrib.harness import packages, servers
from tests.contrib.harness.environment import uv
from tests.project.runner import ROOT
from tests.testing.user_project import run_pytest

PLUGINS = "-p", "pytest_django.plugin", "-p", "pytest_asyncio.plugin", "-p", "anyio.pytest_plugin"
SETTINGS = """
import os
INSTALLED_APPS = ["shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends." + os.environ["ENGINE"], "NAME": "shop"}}
"""
MODELS = """
from django.db import models

class Part(models.Model):
    pieces = models.IntegerField()

class Order(models.Model):
    part = models.ForeignKey(Part, models.PROTECT)
    state = models.TextField(default="placed")
"""
SAGAS = """
from django.db import connection, transaction
from django.db.models import F
from raftcoord import Saga, StepRefused
from raftcoord.contrib import sql
from shop.models import Order, Part

shop, outages = sql.Database("default"), []

def order_of(message):
    return Order.objects.filter(pk=message.meta["order"])

def reserve(message):
    parts = Part.objects.filter(order__in=order_of(message), pieces__gt=0)
    if not parts.update(pieces=F("pieces") - 1):
        raise StepRefused("sold out")

def release(message):
    Part.objects.filter(order__in=order_of(message)).update(pieces=F("pieces") + 1)

def charge(message):
    if outages:
        raise outages.pop()

async def charge_in_loop(message):
    await order_of(message).aget()
    charge(message)

def ship(message):
    order_of(message).update(state="shipped")

def cancel(message):
    order_of(message).update(state=message.refusal)

SAGAS = {"plain": Saga("plain"), "coroutine": Saga("coroutine")}
for saga, payment in zip(SAGAS.values(), (charge, charge_in_loop)):
    saga.step(reserve, db=shop).undo(release)
    saga.step(payment)
    saga.on_commit(ship, db=shop)
    saga.on_abort(cancel, db=shop)

def place(saga, part):
    with transaction.atomic():
        sql.saga(connection, saga, meta={"order": Order.objects.create(part=part).pk})
"""
DJANGO_CONFTEST = """
import pytest
from django.db import connection
from raftcoord.contrib import sql

@pytest.fixture(scope="session")
def django_db_setup(django_db_setup, django_db_blocker):
    with django_db_blocker.unblock():
        sql.setup(connection)
"""
DJANGO_TESTS = """
import pytest
from raftcoord import Misused
from shop.models import Order, Part
from shop.sagas import SAGAS, outages, place

@pytest.fixture(params=SAGAS)
def checkout(request, transactional_db):
    part = Part.objects.create(pieces=2)
    for _ in range(3):
        place(SAGAS[request.param], part)
    return SAGAS[request.param]

@pytest.fixture
def sold(checkout):
    yield
    states = Order.objects.order_by("state").values_list("state", flat=True)
    assert list(states) == ["shipped", "shipped", "sold out"]
    assert Part.objects.get().pieces == 0

def test_plain(checkout, sold, raftcoord_work):
    outages.append(OSError())
    raftcoord_work(checkout)
    assert Order.objects.filter(state="placed").count() == 1
    raftcoord_work(checkout)

@pytest.mark.asyncio
async def test_asynchronous(checkout, sold, raftcoord_work):
    await raftcoord_work(checkout)

def test_without_real_commits(db, raftcoord_work):
    place(SAGAS["plain"], Part.objects.create(pieces=1))
    with pytest.raises(Misused):
        raftcoord_work(SAGAS["plain"])
"""
POLLER_TESTS = """
import pytest
from django.db.models import F
from raftcoord import Poller
from shop.models import Order, Part
from shop.sagas import SAGAS, place, shop

pollers = Poller("parts", pause=60, db=shop)
pollers.keys(lambda: Part.objects.values_list("pk", flat=True))

@pollers.poll
def restock(part):
    Part.objects.filter(pk=part.key).update(pieces=F("pieces") + 1)
    place(SAGAS["plain"], Part.objects.get(pk=part.key))

@pytest.fixture
def restocked(transactional_db):
    # Fixed keys, which a fence would remember from the last test.
    Part.objects.bulk_create(Part(pk=1000 + number, pieces=0) for number in range(3))
    yield
    assert list(Order.objects.values_list("state", flat=True)) == ["shipped"] * 6

def test_plain(restocked, raftcoord_work):
    for _ in range(2):
        raftcoord_work(SAGAS["plain"], pollers)

@pytest.mark.asyncio
async def test_asynchronous(restocked, raftcoord_work):
    for _ in range(2):
        await raftcoord_work(SAGAS["plain"], pollers)
"""
CONCURRENCY_TEST = """
import threading
from django.db import connection
from raftcoord import Saga
from shop.models import Part

def test_work_once(transactional_db, raftcoord_client):
    saga, overlapping = Saga("count"), []
    is_in_memory = connection.vendor == "sqlite"
    together = threading.Barrier(1 if is_in_memory else 8, timeout=60)

    @saga.step
    def add(message):
        together.wait()
        Part.objects.create(pieces=1)
        lock = raftcoord_client.lock
        overlapping.append(sum(lock(f"steps/count/{run.id}").locked() for run in runs))

    runs = [saga.start(raftcoord_client) for _ in range(8)]
    saga.work(raftcoord_client, once=True)
    assert Part.objects.count() == 8
    assert not is_in_memory or overlapping == [1] * 8
"""
ALCHEMY_TESTS = """
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from raftcoord import Saga
from raftcoord.contrib import sql

pytestmark = pytest.mark.anyio
engine = create_async_engine("postgresql+asyncpg:///postgres")
sessions = async_sessionmaker(engine)
checkout = Saga("checkout")

@checkout.step(db=sql.Database(sessions))
async def reserve(message, db):
    await db.execute(text("insert into reservations default values"))

@reserve.undo
async def release(message, db):
    await db.execute(text("delete from reservations"))

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.fixture
async def tables():
    async with engine.begin() as db:
        await db.execute(text("create table reservations ()"))
    yield
    async with engine.begin() as db:
        await db.execute(text("drop table reservations"))
    await engine.dispose()

@pytest.mark.parametrize("repetition", range(2))
async def test_reserves(tables, raftcoord_work, repetition):
    async with sessions.begin() as db:
        await sql.async_saga(db, checkout, key="1")
    await raftcoord_work(checkout)
    async with sessions() as db:
        assert await db.scalar(text("select count(*) from reservations")) == 1
"""


@pytest.fixture(scope="module")
def variables(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """Provide the environment of a project, with the plugins and a PostgreSQL server."""
    packages.load("django")
    # Not in `packages.folder`, from which the pytest of another test could load the plugins.
    plugins = tmp_path_factory.mktemp("plugins")
    target = "--python", sys.executable, "--target", plugins
    uv("pip", "install", "--no-deps", *target, "pytest-django", "pytest-asyncio", "anyio")
    with closing(servers.Server()) as server:
        yield {
            "PYTHONPATH": os.pathsep.join(map(str, (ROOT, packages.folder(), plugins))),
            "PGHOST": str(server.folder),
            "PGUSER": servers.USER,
        }


@pytest.fixture
def django_project(tmp_path: Path) -> Path:
    files = {
        "pytest.ini": "[pytest]\nDJANGO_SETTINGS_MODULE = settings\nraftcoord_one_cluster = true",
        "settings.py": SETTINGS,
        "conftest.py": DJANGO_CONFTEST,
        "shop/__init__.py": "",
        "shop/models.py": MODELS,
        "shop/sagas.py": SAGAS,
        "test_concurrency.py": CONCURRENCY_TEST,
        "test_pollers.py": POLLER_TESTS,
        "test_shop.py": DJANGO_TESTS,
    }
    (tmp_path / "shop").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def test_django_on_sqlite_in_memory(django_project: Path, variables: dict[str, str]) -> None:
    options = "-o", "raftcoord_one_cluster=false"
    assert "8 passed in" in run_pytest(
        django_project, *PLUGINS, *options, ENGINE="sqlite3", **variables
    )


def test_django_on_postgresql_passes_twice_and_can_drop_its_database(
    django_project: Path, variables: dict[str, str]
) -> None:
    # pytest-django only warns if a connection is left open, which "passed in" rules out.
    for options in ["--reuse-db"], ["--reuse-db"], []:
        output = run_pytest(django_project, *PLUGINS, *options, ENGINE="postgresql", **variables)
        assert "8 passed in" in output, output


def test_asynchronous_sessionmaker_under_anyio(tmp_path: Path, variables: dict[str, str]) -> None:
    (tmp_path / "test_shop.py").write_text(ALCHEMY_TESTS)
    assert "2 passed in" in run_pytest(tmp_path, "-p", "anyio.pytest_plugin", **variables)
