"""The saga in Django, and the units, the manifest and the alerts that the guide to sagas names."""

import os
import re
import shlex
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from cluster.harness.waiting import wait_for
from raftcoord.cli.worker import worker
from raftcoord.testing import MemoryCluster
from tests.contrib.harness.environment import Environment
from tests.project.leftovers import unfinished
from tests.project.reader import DOCS

PAGE = "docs/guides/sagas.md"
_DJANGO = (DOCS / "guides/frameworks.md").read_text().partition("### A saga in Django")[2]
SAGAS, VIEWS = re.findall(r"```python\n(.*?)```", _DJANGO, re.S)[:2]
(WORKER,) = re.findall(r"`(DJANGO_SETTINGS_MODULE=.*?)`", _DJANGO)
RETIRED = """
@order.step(retired=True)
def notify(message):
    print("reserved", message.meta["part"])
"""
EXIT_TIME = 5
"""Seconds that the unit and the manifest allow after `--stop-timeout`."""
SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "FILE",
    "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 60}}}
"""
MODELS = """
from django.db import models
class Part(models.Model):
    name = models.TextField(primary_key=True)
    pieces = models.IntegerField()
class Order(models.Model):
    part = models.TextField()
"""
PLACE_ORDERS = """
import django, django.core.management
django.setup()
django.core.management.call_command("migrate", run_syncdb=True)
from shop.models import Part
from shop.views import place_order

Part.objects.create(name="bolt", pieces=2)
assert [place_order(None, "bolt").status_code for _ in range(3)] == [202] * 3
"""


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as made:
        yield made


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Environment:
    made = Environment(tmp_path_factory.mktemp("production"))
    made.pip("install", str(made.wheel), "django")
    return made


@pytest.mark.slow
def test_django_worker_finishes_the_runs_of_a_deployment_that_was_rolled_back(
    environment: Environment, cluster: MemoryCluster, tmp_path: Path
) -> None:
    (shop := tmp_path / "shop").mkdir()
    modules = {
        "__init__": "",
        "settings": SETTINGS.replace("FILE", str(tmp_path / "shop.db")),
        "models": MODELS,
        "views": VIEWS,
        "sagas": SAGAS + RETIRED.replace("retired=True", ""),
    }
    for name, code in modules.items():
        (shop / f"{name}.py").write_text(code)
    nodes = {"RAFTCOORD_NODES": cluster.address}
    project = {"PYTHONPATH": str(tmp_path), "DJANGO_SETTINGS_MODULE": "shop.settings"}
    environment.run("-c", PLACE_ORDERS, **nodes, **project)

    def has_finished() -> bool:
        with closing(sqlite3.connect(tmp_path / "shop.db", timeout=60)) as db:
            is_relayed = not db.execute("select 1 from raftcoord_outbox").fetchall()
        return is_relayed and not unfinished(cluster.address)

    assert not has_finished()

    (shop / "sagas.py").write_text(SAGAS + RETIRED)
    path = {"PATH": f"{environment.folder / 'bin'}{os.pathsep}{os.defpath}"}
    with subprocess.Popen(
        ["env", *shlex.split(WORKER)], cwd=tmp_path, env=nodes | path, stdout=subprocess.PIPE
    ) as process:
        try:
            wait_for(has_finished, "the end of the runs")
            process.terminate()
            output, _ = process.communicate(timeout=60)
        finally:
            process.kill()
    assert (process.returncode, output.count(b"reserved")) == (0, 2)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        assert db.execute("select pieces from shop_part").fetchall() == [(0,)]


def test_the_unit_and_the_manifest_outwait_the_stop_timeout() -> None:
    unit = (DOCS / "deploy/raftcoord-worker.service").read_text()
    settings = dict(re.findall(r"^(\w+)=(.*)", unit, re.M))
    manifest = yaml.safe_load((DOCS / "deploy/kubernetes/worker.yaml").read_text())
    pod = manifest["spec"]["template"]["spec"]
    for (_, name, *arguments), killed_after in (
        (shlex.split(settings["ExecStart"]), int(settings["TimeoutStopSec"])),
        (pod["containers"][0]["command"], pod["terminationGracePeriodSeconds"]),
    ):
        assert name == worker.name
        options = worker.make_context(name, arguments).params
        assert options["stop_timeout"] + EXIT_TIME <= killed_after


def test_the_alerts_exist() -> None:
    page = (DOCS.parent / PAGE).read_text()
    rules = re.findall(r"alert: (\w+)", (DOCS / "monitoring/alerts.yml").read_text())
    assert set() < set(re.findall(r"`(Raftcoord\w+)`", page)) <= set(rules)
