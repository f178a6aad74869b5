"""The programs of docs/guides/frameworks.md and docs/guides/schedules.md, in their frameworks."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest

from raftcoord.testing import MemoryCluster
from tests.cluster.harness import real_cluster, wait_for
from tests.contrib.harness.environment import Environment
from tests.contrib.harness.servers import USER, Server
from tests.project.reader import blocks, examples
from tests.project.runner import ROOT
from tests.testing.user_project import other_cluster

pytestmark = pytest.mark.slow
PACKAGES = (
    *("fastapi", "httpx", "django", "apscheduler<4", "celery", "rq", "fakeredis", "tooz"),
    *(
        *("psycopg", "psycopg-binary"),  # the extra of psycopg 3.2.0 cannot be installed
        "sqlalchemy[asyncio]",
        "django-celery-beat",
        "flask",
        "flask-sqlalchemy",
        "pytest",
        "pytest-timeout",
    ),
)
PAGE = "docs/guides/frameworks.md"

# tests/project/test_production_guide.py runs the two programs of the saga.
SQLALCHEMY, FASTAPI, FASTAPI_TEST, DJANGO, DJANGO_TEST, _, _, FLASK, RQ_JOB, TOOZ = examples(PAGE)
(PYTEST_INI,) = (block for block in blocks(PAGE) if block.startswith("# pytest.ini"))

MODELS = """
from django.db import models
class Part(models.Model):
    name = models.TextField(primary_key=True)
    pieces = models.IntegerField()
    class Meta:
        app_label = "shop"
        db_table = "parts"
"""
DJANGO_SITE = """
import django, sys
from django.conf import settings
settings.configure(ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"], DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql", "HOST": "FOLDER", "USER": "postgres",
    "NAME": "shop", "ATOMIC_REQUESTS": True}})
django.setup()
"""
DJANGO_SETTINGS = """
SECRET_KEY = "test"
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["shop"]
DATABASES = {"default": {
    "ENGINE": "django.db.backends.postgresql", "NAME": "shop", "ATOMIC_REQUESTS": True}}
"""
DJANGO_URLS = """
from django.urls import path
from shop.views import take
urlpatterns = [path("take/<name>", take)]
"""
DJANGO_APPS = """
from django.apps import AppConfig
class Shop(AppConfig):
    name = "shop"
    def ready(self):
        import shop.views  # so pytest-django creates the client before any conftest.py
"""
DJANGO_DATABASES = """
from django.db import connections, transaction
from raftcoord.client import Client
from raftcoord.contrib import sql
from shop.models import Part
settings.DATABASES["stock"] = dict(settings.DATABASES["default"])
names = ("default", "stock")
def add(*parts):
    for name in names:
        transaction.set_autocommit(False, using=name)
    try:
        with sql.transaction(client, {name: connections[name] for name in names}):
            for name, part in zip(names, parts):
                with transaction.atomic(using=name):
                    Part(name=part, pieces=1).save(using=name, force_insert=True)
    finally:
        for name in names:
            transaction.set_autocommit(True, using=name)
with Client("localhost:8080") as client:
    add("nut", "washer")
    try:
        add("screw", "bolt")
    except django.db.IntegrityError:
        print(*Part.objects.order_by("name").values_list("name", flat=True))
"""
TWO_VISITS = """
from fastapi.testclient import TestClient
with TestClient(app) as web:
    print(*(web.post("/visits").json()["visits"] for _ in range(2)))
"""
RQ = """
from fakeredis import FakeRedis
from reports import report
from rq import Queue, SimpleWorker
queue = Queue(connection=FakeRedis())
jobs = [queue.enqueue(report) for _ in range(3)]
SimpleWorker([queue], connection=queue.connection).work(burst=True)
assert [job.return_value() for job in jobs] == ["made", "made elsewhere", "made elsewhere"]
"""


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """Provide a virtual environment with the wheel and the frameworks."""
    made = Environment(tmp_path_factory.mktemp("frameworks"))
    made.pip("install", str(made.wheel), *PACKAGES)
    return made


def test_the_program_of_tooz(environment: Environment, raftcoord_cluster: MemoryCluster) -> None:
    code = TOOZ.replace("localhost:8080", raftcoord_cluster.address)
    assert environment.run("-c", code) == "only this worker changes volume-7\n"


def test_fastapi_application_passes_its_test(environment: Environment, tmp_path: Path) -> None:
    (tmp_path / "main.py").write_text(FASTAPI)
    (tmp_path / "test_main.py").write_text(FASTAPI_TEST)
    output = environment.run("-m", "pytest", str(tmp_path), RAFTCOORD_CLUSTER_NAME="orders")
    assert "1 passed" in output


def test_application_of_the_asyncio_guide_shares_its_client(
    environment: Environment, raftcoord_cluster: MemoryCluster
) -> None:
    (code,) = (code for code in examples("docs/guides/asyncio.md") if "FastAPI" in code)
    code = code.replace("localhost:8080", raftcoord_cluster.address)
    assert environment.run("-c", code + TWO_VISITS) == "1 2\n"


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with closing(Server()) as made:
        yield made


@pytest.fixture
def shop(server: Server) -> Server:
    """Provide a server with the database `shop`, which has 100 bolts."""
    with server.connect(autocommit=True) as connection:
        connection.execute("drop database if exists shop with (force)")
        connection.execute("create database shop")
    with psycopg.connect(server.dsn, dbname="shop") as connection:
        connection.execute("create table parts (name text primary key, pieces int)")
        connection.execute("insert into parts values ('bolt', 100)")
    return server


def write_django_project(folder: Path, views: str) -> None:
    """Write the package `shop` around the page's view."""
    modules = {
        "__init__": "",
        "apps": DJANGO_APPS,
        "models": MODELS,
        "settings": DJANGO_SETTINGS,
        "urls": DJANGO_URLS,
        "views": views,
    }
    (folder / "shop").mkdir()
    for name, code in modules.items():
        (folder / "shop" / f"{name}.py").write_text(code)


def shell(shop: Server, folder: Path) -> dict[str, str]:
    """Return the variables with which a program finds the database and the project's modules."""
    # Without the safe path, `python -m` would prefer the package `shop` of other tests.
    variables = {"PYTHONPATH": str(folder), "PYTHONSAFEPATH": "1"}
    return variables | {"PGHOST": str(shop.folder), "PGUSER": USER}


@pytest.mark.parametrize("recipe", ["sqlalchemy", "fastapi", "django", "flask"])
def test_response_matches_the_database_after_each_fault(
    environment: Environment, shop: Server, tmp_path: Path, recipe: str
) -> None:
    def impatient(code: str) -> str:
        # A node gives up after 5 s, so this allows two attempts. They end 4 s before the acquire's
        # own time limit, which would interrupt the second one and make its outcome unknown.
        return code.replace("Client()", "Client(retry_timeout=4)")

    write_django_project(tmp_path, impatient(DJANGO))
    for name, code in {"sqlalchemy": SQLALCHEMY, "fastapi": FASTAPI, "flask": FLASK}.items():
        (tmp_path / f"{name}_recipe.py").write_text(impatient(code))
    (tmp_path / "pytest.ini").write_text("[pytest]\nraftcoord_one_cluster = true")
    (tmp_path / "test_cases.py").write_text((ROOT / "tests/contrib/recipe_cases.py").read_text())
    options = "-q", "--timeout=120", str(tmp_path)
    environment.run("-m", "pytest", *options, RECIPE=recipe, **shell(shop, tmp_path))


def test_django_application_passes_its_tests_twice(shop: Server, tmp_path: Path) -> None:
    environment = Environment(tmp_path / "venv")  # pytest-django would change the other tests
    packages = "django", "pytest-django", "psycopg", "psycopg-binary"
    environment.pip("install", str(environment.wheel), *packages)
    (project := tmp_path / "project").mkdir()
    write_django_project(project, DJANGO)
    (project / "pytest.ini").write_text(PYTEST_INI)
    (project / "test_views.py").write_text(DJANGO_TEST)
    with other_cluster("orders") as real:
        exported = {"RAFTCOORD_NODES": real.address, "RAFTCOORD_CLUSTER_NAME": "orders"}
        for _ in range(2):
            command = "-m", "pytest", "--reuse-db", str(project)
            assert "2 passed" in environment.run(*command, **shell(shop, project), **exported)


def test_django_models_take_part_in_a_transaction_across_databases(
    environment: Environment, raftcoord_cluster: MemoryCluster, shop: Server
) -> None:
    (environment.folder / "shop").mkdir(exist_ok=True)
    (environment.folder / "shop" / "models.py").write_text(MODELS)
    code = (DJANGO_SITE + DJANGO_DATABASES).replace("FOLDER", str(shop.folder))
    code = code.replace("localhost:8080", raftcoord_cluster.address)
    assert environment.run("-c", code) == "bolt nut washer\n"


STEPS = """
import json, time, typing
import fastapi, fastapi.testclient
from django.db import connection
from raftcoord.client import Message
from raftcoord.server.saga_callbacks.messages import sign
from shop.models import Part

def post(number, part, decision=None):
    body = json.dumps({"cluster": "c", "transaction": number, "participant": "stock",
        "decision": decision, "meta": {"part": part}}).encode()
    headers = sign(os.environ["CALLBACK_SECRET"].encode(), int(time.time()), body)
    response = app.test_client().post("/raftcoord", data=body, headers=headers)
    return response.status_code, response.json
assert post(1, "bolt") == post(1, "bolt") == post(1, "bolt", "abort") == (200, {"left": 99})
assert post(2, "nut") == (409, "sold out")

for name, status in ("nut", 200), ("nut", 200), ("washer", 409):
    with sql.step(connection, Message("c", 3, name)) as step:
        if step.do:
            Part.objects.get_or_create(name=name, pieces=1)
            sql.send(connection, {"mail": "https://mail.example/"})
            if name == "washer":
                step.refuse()
    assert step.response.django().status_code == status
assert dict(Part.objects.values_list()) == {"bolt": 100, "nut": 1}

api = fastapi.FastAPI()
api.post("/converted")(lambda: step.response.fastapi())
api.post("/plain")(lambda: step.response)
api.post("/typed", response_model=typing.Any)(lambda: step.response)
web = fastapi.testclient.TestClient(api, raise_server_exceptions=False)
print(*(web.post(path).status_code for path in ("/converted", "/plain", "/typed")))
"""


def test_a_refused_step_is_never_a_success(environment: Environment, shop: Server) -> None:
    (environment.folder / "shop").mkdir(exist_ok=True)
    (environment.folder / "shop" / "models.py").write_text(MODELS)
    (view,) = (each for each in examples("docs/reference/databases.md") if "flask" in each)
    view = view.replace("dbname=stock", f"{shop.dsn} dbname=shop")
    code = DJANGO_SITE.replace("FOLDER", str(shop.folder)) + view + STEPS
    assert environment.run("-c", code, CALLBACK_SECRET="s" * 16) == "409 500 500\n"


def test_participants_and_commit_hooks_in_web_frameworks(
    environment: Environment, raftcoord_cluster: MemoryCluster, shop: Server
) -> None:
    program = (ROOT / "tests/contrib/postgres/web_frameworks.py").read_text()
    output = environment.run("-c", program, str(shop.folder), raftcoord_cluster.address)
    assert output.splitlines() == [
        "automatic django/a django/b fastapi/a fastapi/b flask/a flask/b manual",
        "django/a automatic manual",
    ]


def test_the_program_of_rq(environment: Environment, raftcoord_cluster: MemoryCluster) -> None:
    """A worker imports the module of the job."""
    code = RQ_JOB.replace("localhost:8080", raftcoord_cluster.address)
    (environment.folder / "reports.py").write_text(code)
    environment.run("-c", RQ)


@pytest.mark.parametrize("module", ["cases", "wait_cases", "executor_cases", "django_cases"])
def test_cases_of_the_schedulers(environment: Environment, module: str) -> None:
    cases = environment.folder / f"test_{module}.py"
    cases.write_text((ROOT / f"tests/contrib/schedules/{module}.py").read_text())
    for name, code in zip(
        ("shop", "blocking", "web"), examples("docs/guides/schedules.md"), strict=True
    ):
        (environment.folder / f"{name}.example").write_text(code)
    options = "-q", "--timeout=120", "-p", "tests.contrib.schedules.world"
    environment.run("-m", "pytest", *options, str(cases), PYTHONPATH=str(ROOT))


def test_commands_of_the_schedules_page(
    environment: Environment, raftcoord_cluster: MemoryCluster, tmp_path: Path
) -> None:
    program, beat, _, _, listing = blocks("docs/guides/schedules.md")
    program = program.replace("localhost:8080", raftcoord_cluster.address)
    program = program.replace("redis://localhost", "memory://")
    (tmp_path / "shop.py").write_text(program.replace("crontab(hour=4, minute=0)", "1"))
    variables = {
        "PATH": str(environment.folder / "bin"),
        "RAFTCOORD_NODES": raftcoord_cluster.address,
    }

    def is_listed() -> bool:
        output = subprocess.check_output(listing, shell=True, env=variables, text=True)
        return bool(re.search(rf"shop +report +started .*:{process.pid}", output))

    with subprocess.Popen(f"exec {beat}", shell=True, cwd=tmp_path, env=variables) as process:
        try:
            wait_for(is_listed, "a run of the report")
        finally:
            process.kill()


def test_frameworks_page_has_no_untested_block() -> None:
    """The tests select the programs by position, pytest.ini, and the line of the crontab."""
    assert (len(examples(PAGE)), len(blocks(PAGE))) == (10, 12)


def test_schedulers_repeat_no_run_when_the_leader_is_killed(
    environment: Environment, tmp_path: Path
) -> None:
    (tmp_path / "jobs.py").write_text((ROOT / "tests/contrib/schedules/jobs.py").read_text())
    commands = {
        "celery": ["-m", "celery", "-A", "jobs", "beat", "-S", "raftcoord"],
        "apscheduler": ["jobs.py"],
    }

    def lines(name: str) -> list[str]:
        file = tmp_path / f"{name}.log"
        return file.read_text().splitlines() if file.exists() else []

    def wait_for_runs() -> None:
        wanted = {kind: len(lines(kind)) + 3 for kind in commands}
        wait_for(lambda: all(len(lines(kind)) >= wanted[kind] for kind in wanted), "more runs")

    with real_cluster(tmp_path) as cluster, ExitStack() as stack:
        nodes = {"RAFTCOORD_NODES": ",".join(f"127.0.0.1:{cluster.port + n}" for n in range(3))}
        processes = []
        for words in 2 * list(commands.values()):
            process = subprocess.Popen([environment.python, *words], cwd=tmp_path, env=nodes)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        wait_for(lambda: len(lines("ready")) == len(processes), "the schedulers")
        wait_for_runs()
        cluster.run("kill", cluster.status()["leader"])
        wait_for_runs()
        assert [process.poll() for process in processes] == [None] * 4
    for kind in commands:
        assert len(set(lines(kind))) == len(lines(kind))


def test_the_line_of_the_crontab(raftcoord_cluster: MemoryCluster) -> None:
    (line,) = re.findall(r"^\* \* \* \* \* raftcoord (.*)$", (ROOT / PAGE).read_text(), re.M)
    args = line.replace("./report.sh", "echo made").split()
    command = [sys.executable, "-m", "raftcoord", *args]
    nodes = f"--nodes={raftcoord_cluster.address}"
    command.insert(command.index("report") + 1, nodes)
    first, second = (
        subprocess.run(command, cwd=ROOT, capture_output=True, text=True) for _ in range(2)
    )
    assert (first.returncode, first.stdout) == (0, "made\n")
    assert (second.returncode, second.stdout) == (75, "")
