"""A program needs only its own driver, and the names of `postgres` still work."""

import os
import subprocess
import sys

import pytest

from raftcoord.contrib import postgres, sql
from tests.contrib.sql.databases import on
from tests.contrib.sql.programs import MAIL, count_rows
from tests.released import V0_5_0, released_build

OPTIONAL = {
    *("psycopg", "psycopg2", "asyncpg", "pymysql", "MySQLdb", "mysql", "aiomysql", "asyncmy"),
    *("sqlite3", "aiosqlite", "sqlalchemy", "django"),
}


def python(program, *options, **environment):
    command = [sys.executable, *options, "-c", program]
    return subprocess.check_output(command, text=True, timeout=120, env=os.environ | environment)


@on("postgres", "mariadb", "sqlite")
def test_a_program_imports_only_its_own_driver(database):
    module = "sql"
    if database.kind == "postgres":
        module, driver, arguments = "postgres", "psycopg2", repr(database.url())
    elif database.kind == "sqlite":
        driver, arguments = "sqlite3", repr(database.name)
    else:
        driver, arguments = "pymysql", f"**{database.server.arguments(database.name)}"
    program = f"""
import sys, {driver}
from raftcoord.client import Message
from raftcoord.contrib import {module} as sql
db = {driver}.connect({arguments})
with sql.step(db, Message("test", 1, "stock")):
    sql.fence(db, name="stock", token=1)
    sql.send(db, {MAIL!r})
print(*sys.modules)
"""
    assert OPTIONAL & set(python(program).split()) == {driver}
    assert count_rows(database, "outbox") == 1


def test_each_released_name_can_be_imported_from_its_former_module():
    listing = """
from raftcoord.contrib import postgres
for name in postgres.__all__:
    print("from raftcoord.contrib.postgres import", name)
    if module := getattr(getattr(postgres, name), "__module__", None):
        print("from", module, "import", name)
"""
    imports = python(listing, "-P", PYTHONPATH=str(released_build(V0_5_0))).splitlines()
    assert "from raftcoord.contrib.postgres.steps import Step" in imports
    python("\n".join(reversed(imports)))


@pytest.mark.parametrize("name", sorted(set(postgres.__all__) - {"SETUP"}))
def test_both_modules_have_the_same_object(name):
    assert getattr(postgres, name) is getattr(sql, name)
