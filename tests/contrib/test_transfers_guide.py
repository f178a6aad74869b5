"""The programs of docs/guides/transfers.md, in their frameworks and against PostgreSQL."""

from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from tests.contrib.harness.environment import Environment
from tests.contrib.harness.servers import USER, Server
from tests.project.reader import code_blocks, examples
from tests.project.runner import ROOT

FASTAPI, DJANGO, TOTAL = examples("docs/guides/transfers.md")
(RECOVERY,) = (code for kind, code in code_blocks("guides/transfers.md") if kind == "sh")
PACKAGES = "fastapi", "httpx", "django", "psycopg", "psycopg-binary", "sqlalchemy[asyncio]"
TABLES = """
create table accounts (name text primary key, balance int);
create table api_keys as select 'ann' as name, sha256('secret') as digest;
create function disconnect() returns trigger language plpgsql
    as 'begin perform pg_terminate_backend(pg_backend_pid()); return null; end';
"""
SETTINGS = """
from types import SimpleNamespace
ALLOWED_HOSTS = ["localhost"]
ROOT_URLCONF = "bank.urls"
INSTALLED_APPS = ["bank"]
MIDDLEWARE = ["bank.settings.log_in"]
common = {"ENGINE": "django.db.backends.postgresql", "ATOMIC_REQUESTS": True,
          "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}
DATABASES = {"default": {}} | {name: {**common, "NAME": name} for name in ("east", "west")}
def log_in(view):
    def middleware(request):
        request.user = SimpleNamespace(username="ann", is_authenticated=True)
        return view(request)
    return middleware
"""
MODELS = """
from django.db import models
class Account(models.Model):
    name = models.TextField(primary_key=True)
    balance = models.IntegerField()
    class Meta:
        db_table = "accounts"
"""
URLS = """
from django.urls import path
from bank.views import transfer
urlpatterns = [path("transfers/<uuid:id>", transfer)]
"""


@pytest.mark.slow
def test_responses_match_the_databases(tmp_path: Path) -> None:
    environment = Environment(tmp_path / "venv")
    environment.pip("install", str(environment.wheel), "pytest", *PACKAGES)
    project = tmp_path / "project"
    (project / "bank").mkdir(parents=True)
    files = {
        "main.py": FASTAPI,
        "total.py": TOTAL,
        "recovery.sh": f"exec {RECOVERY}",
        "bank/views.py": DJANGO,
        "bank/settings.py": SETTINGS,
        "bank/models.py": MODELS,
        "bank/urls.py": URLS,
        "pytest.ini": "[pytest]\nraftcoord_one_cluster = true",
        "test_cases.py": (ROOT / "tests/contrib/transfer_cases.py").read_text(),
    }
    for name, code in files.items():
        (project / name).write_text(code)
    with closing(Server()) as server:
        for name in "east", "west":
            with server.connect(autocommit=True) as db:
                db.execute(f"create database {name}")
            with psycopg.connect(server.dsn, dbname=name) as db:
                db.execute(TABLES)
        variables = {"PGHOST": str(server.folder), "PGUSER": USER}
        variables["DJANGO_SETTINGS_MODULE"] = "bank.settings"
        assert "12 passed" in environment.run("-m", "pytest", str(project), **variables)
