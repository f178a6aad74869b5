"""A sample saga message, SQLAlchemy URLs, and recovery that skips its pauses."""

from psycopg import Connection

from raftcoord.client import Client, Message
from raftcoord.contrib import sql
from tests.contrib.harness.servers import USER


def url(server, driver):
    return f"postgresql+{driver}://{USER}@/postgres?host={server.folder}"


DO = Message("test", 1, "stock", ask="in_order", uid="1-a")
STOCK = 0, "stock"


def outcomes(client: Client, db: Connection, wait: float = 0) -> list[str]:
    """Recover as if every pause had passed."""
    with db.transaction():
        db.execute("update raftcoord.queue set due = at")
    return [part.outcome for part in sql.recover(client, db, wait=wait)]
