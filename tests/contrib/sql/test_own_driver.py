"""A program needs only its own driver."""

import subprocess
import sys

from tests.contrib.sql.databases import on
from tests.contrib.sql.programs import MAIL, count_rows

OPTIONAL = {
    *("psycopg", "psycopg2", "asyncpg", "pymysql", "MySQLdb", "mysql", "aiomysql", "asyncmy"),
    *("sqlite3", "aiosqlite", "sqlalchemy", "django"),
}


@on("postgres", "mariadb", "sqlite")
def test_a_program_imports_only_its_own_driver(database):
    if database.kind == "postgres":
        driver, arguments = "psycopg2", repr(database.url())
    elif database.kind == "sqlite":
        driver, arguments = "sqlite3", repr(database.name)
    else:
        driver, arguments = "pymysql", f"**{database.server.arguments(database.name)}"
    program = f"""
import sys, {driver}
from raftcoord.client import Message
from raftcoord.contrib import sql
db = {driver}.connect({arguments})
with sql.step(db, Message("test", 1, "stock")):
    sql.fence(db, name="stock", token=1)
    sql.send(db, {MAIL!r})
print(*sys.modules)
"""
    modules = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=120)
    assert OPTIONAL & set(modules.split()) == {driver}
    assert count_rows(database, "outbox") == 1
