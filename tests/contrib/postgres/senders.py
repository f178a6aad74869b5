"""Program whose children each write an order and its message, and are killed around the commit."""

import os
import random
import signal
import sys

import psycopg

from raftcoord.contrib import sql
from tests.contrib.postgres.participants import INSERT


def order(dsn: str, url: str, number: int) -> None:
    db = psycopg.connect(dsn)
    db.execute(INSERT, (number, "order", "do"))
    sql.send(db, {"mail": url}, meta={"number": number})
    match number % 4:  # 0: before the commit
        case 1:
            db.commit()
        case 2:
            db.pgconn.send_query(b"commit")
        case 3:  # without a handler, SIGALRM ends the process at any instruction
            signal.setitimer(signal.ITIMER_REAL, random.Random(number).uniform(1e-6, 2e-4))
            db.commit()
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    for each in range(int(sys.argv[3]), int(sys.argv[4])):
        if not os.fork():
            order(sys.argv[1], sys.argv[2], each)
        assert os.WIFSIGNALED(os.wait()[1])
