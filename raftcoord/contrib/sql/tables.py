"""Creation of the library's tables, at run time or in a migration."""

from typing import Any, Final

from raftcoord.client.runtime import imports
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.operations.driver import Driver
from raftcoord.errors import Malformed
from raftcoord.shared import arguments

_PACKAGES: Final = {
    "postgresql": "postgres",
    "postgres": "postgres",
    "mysql": "mysql",
    "mariadb": "mysql",
    "sqlite": "sqlite",
    "sqlite3": "sqlite",
}


def setup(connection: Any) -> None:
    """Create the library's tables that are missing. It is safe to call at every start.

    On an idle connection, the call commits. Otherwise the tables become part of your transaction.
    MySQL and MariaDB cannot do that, so there the connection must be idle if a table is missing.

    Args:
        connection: as for `fence`.

    Raises:
        Misused: creating a table would commit your transaction, or the database is unsuitable.
    """
    complete(_create(databases.blocking(connection, twin="async_setup", begins=True)))


async def async_setup(connection: Any) -> None:
    """Create the tables like `setup`, on a connection as for `async_fence`."""
    await _create(await databases.asynchronous(connection, twin="setup", begins=True))


async def _create(db: Driver) -> None:
    async with db.reporting_loss(owns_transaction=False):
        await db.create_tables()


def setup_statements(database: str) -> list[str]:
    """Return the statements of `setup`, for a migration. Execute each one separately.

    Exclude the tables `raftcoord_*` from Alembic's autogenerate, which would drop them.

    Example:
        migrations.RunSQL(sql.setup_statements("mysql"))

    Args:
        database: `"postgresql"`, `"mysql"`, `"mariadb"` or `"sqlite"`, as in Django's
            `connection.vendor` and SQLAlchemy's `dialect.name`.
    """
    package = _PACKAGES.get(arguments.text("database", database).strip().lower())
    if package is None:
        allowed = "postgresql, mysql, mariadb, sqlite"
        text = f"database is the name of a kind of database; allowed: {allowed}"
        raise Malformed(text, field="database", allowed=allowed)
    return list(imports.load(f"raftcoord.contrib.{package}.schema").STATEMENTS)
