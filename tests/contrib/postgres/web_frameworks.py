"""Program that uses participants in Django, Flask and FastAPI, which only its environment has.

Arguments: the socket folder of a server with the database `shop`, and a cluster's address.
"""

import json
import sys
import time
from contextlib import suppress
from typing import Any

import django
import fastapi.testclient
import flask
import psycopg
from django.conf import settings
from django.db import connection, transaction
from django.test import Client as Browser
from django.urls import path
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from raftcoord.client import Client
from raftcoord.contrib import sql
from raftcoord.server.saga_callbacks.messages import sign

FOLDER, ADDRESS = sys.argv[1:]
URL = f"postgresql+psycopg://postgres@/shop?host={FOLDER}"
SECRET = b"s" * 16
INSERT = "insert into parts values ('{}', 1)"
DATABASE = {"HOST": FOLDER, "USER": "postgres", "NAME": "shop", "ATOMIC_REQUESTS": True}
settings.configure(
    ROOT_URLCONF="__main__",
    ALLOWED_HOSTS=["*"],
    MIDDLEWARE=["django.middleware.csrf.CsrfViewMiddleware"],
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **DATABASE}},
)
django.setup()
hooks: list[str] = []


def refuse_if_asked(step: sql.Step) -> None:
    if step.message.meta["refuses"]:
        step.refuse("sold out")


def add_with_django(name: str) -> None:
    connection.cursor().execute(INSERT.format(name))
    transaction.on_commit(lambda: hooks.append(name))


@sql.participant(connection, secret=SECRET)
def with_django(db: Any, step: sql.Step) -> None:
    if step.do:
        add_with_django(step.message.participant)
        refuse_if_asked(step)
    else:
        transaction.on_commit(lambda: hooks.append("duplicate"))


@sql.participant(sessionmaker(create_engine(URL)).begin, secret=SECRET)
def with_session(session: Any, step: sql.Step) -> None:
    if step.do:
        session.execute(text(INSERT.format(step.message.participant)))
        refuse_if_asked(step)


@sql.participant(async_sessionmaker(create_async_engine(URL)).begin, secret=SECRET)
async def with_async_session(session: Any, step: sql.Step) -> None:
    if step.do:
        await session.execute(text(INSERT.format(step.message.participant)))
        refuse_if_asked(step)


def check(name: str, post: Any) -> None:
    """Send a request that is refused and one that succeeds, twice each."""
    for refuses, status in [(True, 409), (False, 200)] * 2:
        participant = f"{name} refused" if refuses else name
        message = {"cluster": "c", "transaction": 1, "participant": participant}
        body = json.dumps({**message, "meta": {"refuses": refuses}}).encode()
        response = post(body, sign(SECRET, int(time.time()), body))
        assert response.status_code == status, (name, response)
    assert post(body, {}).status_code == 401


urlpatterns = [path("a", with_django.django()), path("b", with_async_session.django())]
browser = Browser(enforce_csrf_checks=True)
app, api = flask.Flask(__name__), fastapi.FastAPI()
for route, endpoint in ("/a", with_session), ("/b", with_async_session):
    app.post(route)(endpoint.flask())
    api.post(route)(endpoint.fastapi())
web = fastapi.testclient.TestClient(api)
api.openapi()
for at in "/a", "/b":
    check(f"django{at}", lambda b, h, at=at: browser.post(at, b, "application/json", headers=h))
    check(f"flask{at}", lambda b, h, at=at: app.test_client().post(at, data=b, headers=h))
    check(f"fastapi{at}", lambda b, h, at=at: web.post(at, content=b, headers=h))

with Client(ADDRESS) as client:
    for name, autocommit in ("automatic", True), ("manual", False):
        transaction.set_autocommit(autocommit)
        with suppress(KeyError), sql.transaction(client, {"shop": connection}):
            add_with_django("aborted")
            raise KeyError
        with suppress(transaction.TransactionManagementError):
            with sql.transaction(client, {"shop": connection}):
                add_with_django("marked for rollback")
                transaction.set_rollback(True)
        with sql.transaction(client, {"shop": connection}), transaction.atomic():
            add_with_django(name)
        transaction.set_autocommit(True)

with psycopg.connect(host=FOLDER, user="postgres", dbname="shop") as db:
    print(*sorted(name for (name,) in db.execute("select name from parts where pieces = 1")))
print(*hooks)
