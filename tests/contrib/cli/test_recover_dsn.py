"""The values of `tx recover --dsn`: what they connect to, and what the errors show."""

from __future__ import annotations

import re
import ssl
import sys
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, patch
from urllib.parse import quote, unquote

import psycopg
import pymysql
import pytest
from click.testing import CliRunner, Result
from hypothesis import given, settings
from hypothesis import strategies as st
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import make_url

from raftcoord.cli import main as cli
from raftcoord.cli.databases.dsn import database_of
from tests.certificates import CertificateFolder


def mysql_arguments(dsn: str) -> dict[str, Any]:
    with patch.object(pymysql, "connect") as connect:
        cursor = connect.return_value.cursor.return_value.__enter__.return_value
        cursor.fetchall.return_value = [("Ssl_cipher", "AES")]
        with database_of(dsn).connect():
            return dict(connect.call_args.kwargs)


def libpq_settings(dsn: str) -> dict[str, Any]:
    with patch.object(psycopg, "connect", MagicMock()) as connect, database_of(dsn).connect():
        return conninfo_to_dict(connect.call_args.args[0])


def recover(*dsn: str) -> Result:
    """Run the command with a value that fails before it needs a cluster."""
    words = ["tx", "recover", "--nodes", "127.0.0.1:1", "--dsn", *dsn]
    return CliRunner().invoke(cli, words, catch_exceptions=False)


@pytest.fixture
def failing_drivers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each connection fail with an error that shows all settings but the password."""

    def connect_postgres(conninfo: str) -> None:
        raise psycopg.OperationalError(str(conninfo_to_dict(conninfo) | {"password": ""}))

    def connect_mysql(**arguments: Any) -> None:
        raise pymysql.OperationalError(2003, str(arguments | {"password": ""}))

    monkeypatch.setattr(psycopg, "connect", connect_postgres)
    monkeypatch.setattr(pymysql, "connect", connect_mysql)


@pytest.mark.parametrize(
    "password",
    ["a@b", "a/b", "12/b", "/b", "a?b", "12?a=b", "a#b", "a:b", "[a b+", "1%", "ü/a?b#@c"],
)
def test_a_raw_password_is_recognized(password: str) -> None:
    address = f"://app:{password}@[::1]:7/shop"
    expected = {"user": "app", "password": password, "host": "::1"}
    found = libpq_settings(f" PostgreSQL+asyncpg{address}\n")
    assert found == expected | {"port": "7", "dbname": "shop"}
    expected_by_pymysql = expected | {"password": password.encode(), "port": 7, "database": "shop"}
    assert mysql_arguments(f" MariaDB+aiomysql{address} ").items() >= expected_by_pymysql.items()


@settings(max_examples=200, deadline=None)
@given(
    st.sampled_from(["app", "me@corp"]),
    st.text("a1ü/?#:&[], +", min_size=1),
    st.sampled_from(["db", "db:7", "[::1]:7"]),
    st.sampled_from(["shop", "my@shop", "my/shop", "my%20shop#1", "shop?charset=utf8"]),
)
def test_a_url_means_the_same_as_in_sqlalchemy(
    user: str, password: str, host: str, path: str
) -> None:
    dsn = f"mysql+pymysql://{user}:{password}@{host}/{path}"
    url, found = make_url(dsn), mysql_arguments(dsn)
    assert (found["user"], found["password"].decode()) == (url.username, url.password)
    assert (found["host"], found["port"]) == (url.host, url.port or 3306)
    assert found["database"] == unquote(url.database or "")  # which SQLAlchemy 2.0 omits


@pytest.mark.parametrize("scheme", ["postgresql", "mysql"])
@pytest.mark.parametrize(
    "rest",
    [
        "USER:SEC@R/ET@HOST/NAME",
        "USER:SEC@R?ET@HOST/NAME",
        "USER:SECRET%ff@HOST/NAME",
        "USER:SECRET/NAME",
        "USER:SECRET@HOST:70000/NAME",
        "USER:SECRET@[HOST/NAME",
        "USER:SECRET@HOST/NAME?OPTION",
    ],
)
@pytest.mark.usefixtures("failing_drivers")
def test_an_invalid_url_is_rejected_with_advice_and_not_quoted(scheme: str, rest: str) -> None:
    done = recover(f"{scheme}://{rest}")
    assert (done.exit_code, "write @ as %40" in done.output) == (64, True)
    assert not re.search("USER|SEC|ET|HOST|NAME|OPTION|70000", done.output)


@settings(max_examples=25)
@given(st.text(st.characters(codec="utf-8", min_codepoint=1), min_size=1))
def test_every_encoded_password_is_decoded(password: str) -> None:
    address = f"://app:{quote(password, safe='')}@db/shop?user=me@corp"
    assert libpq_settings(f"postgres{address}")["password"] == password
    assert mysql_arguments(f"mysql{address}")["password"] == password.encode()


@pytest.mark.parametrize(
    "dsn",
    [
        "",
        r"host=/run dbname='a b' password=mysql://a@b\ ",
        "postgresql://",
        "postgres://app@/shop?host=/run/me@corp",
        "postgresql://%2Frun%2Fpostgresql/shop",
        "postgresql://app:a?b=c@one:1,[::1]:2/shop?target_session_attrs=read-write",
        "postgresql://db:5432/shop?user=me@corp&password=a+b:c@d&options=-c%20a%3Db",
        "postgresql://app@db:5432?application_name=me@corp",
        "postgresql://app@one:1,[::1]?password=p@ss",
        "postgresql://app:pw@db/my@shop",
        "postgresql://app:pw@db/my/shop",
        "postgresql://db:5432/my@shop?ssl=true",
        "postgresql://db:5432/my@shop?sslrootcert=/etc/ca.pem",
    ],
)
def test_libpq_strings_keep_their_meaning(dsn: str) -> None:
    assert libpq_settings(dsn) == conninfo_to_dict(dsn)


def test_a_raw_user_name_may_have_a_domain() -> None:
    assert mysql_arguments("mysql://me@corp:12@db/shop")["user"] == "me@corp"


@pytest.mark.parametrize(
    ("dsn", "expected"),
    [
        ("postgresql+asyncpg://db/shop?ssl=require", "sslmode=require"),
        ("postgresql+asyncpg://db/shop?ssl=False", "sslmode=disable"),
        ("postgis://db/shop?SSLMode=Verify-Full", "sslmode=verify-full"),
        ("postgresql+asyncpg://db/shop?prepared_statement_cache_size=0", ""),
        ("postgres://db/shop?pgbouncer=true&sslmode=require&schema=public", "sslmode=require"),
        ("postgresql://db/shop?options=-c+search_path%3Da%2Cb", "options='-c search_path=a,b'"),
        ("postgresql://db/shop?options=-ctimezone%3DEtc/GMT+3", "options=-ctimezone=Etc/GMT+3"),
        ("postgresql://db/shop?options=-c+a%3DUTC+3+-c+b%3D1", "options='-c a=UTC+3 -c b=1'"),
        ("postgresql://db/shop?options=-c timezone=UTC+3", "options='-c timezone=UTC+3'"),
        (
            "postgresql+psycopg://db/shop?sslcert=my+file&password=a+b",
            "sslcert='my file' password=a+b",
        ),
        ("postgresql://db/my shop", "dbname='my shop'"),
        ("postgresql+psycopg:///shop?host=a%3A1&host=b%3A2", "host=a,b port=1,2"),
        ("postgresql+psycopg:///shop?host=a&host=b", "host=a,b"),
        ("postgresql+psycopg:///shop?host=/cloudsql/a:b:1", "host=/cloudsql/a:b:1"),
    ],
)
def test_the_options_of_other_drivers_are_translated(dsn: str, expected: str) -> None:
    assert libpq_settings(dsn) == conninfo_to_dict(f"host=db dbname=shop {expected}")


@pytest.mark.usefixtures("failing_drivers")
@pytest.mark.parametrize("scheme", ["postgresql", "mysql", "sqlite", "oracle", "jdbc:mysql"])
def test_no_error_shows_a_password_of_a_malformed_url(scheme: str) -> None:
    for rest in (
        "://app:SEC@RET@db:port/shop",
        "://app:SEC/RET@[::1/shop",
        "://app:SECRET/shop",
        "://app:12/SECRET@db",
        "://app:a@SEC/RET@db",
        "://app:a@SEC?RET=x@db/shop",
        "://app:a/SEC?RET=x@db/shop",
        "://app:SEC%00RET@db/shop?typo",
        "://app:SECRET\udcff@db/shop",
        "://app:SECRET@db/shop?a=b=c",
        "://db/shop?password=SEC&RET",
        "://db/shop?password=SEC&RET=x",
        "://db:1/shop?password=SEC&x@RET",
        "://db/shop?password=SEC%zzRET",
        "://db/shop?password=SEC%ffRET",
        "://db/shop?user=app;password=SECRET",
        "://db/shop&password=SECRET",
        "://?user=me@corp&password=SECRET",
        ":/app:SECRET@db/shop",
        "//app:SECRET@db/shop",
    ):
        done = recover(scheme + rest)
        assert done.exit_code in (64, 69), rest
        assert "SEC" not in done.output, rest
        assert "RET" not in done.output, rest


@pytest.mark.usefixtures("failing_drivers")
@pytest.mark.parametrize(
    "words",
    [
        ["password=SEC RET"],
        ["password = SEC RET=x"],
        ["password='SECRET"],
        ["host= password=SECRET"],
        ["host=db;Password=SECRET"],
        ["dbname=postgresql://app:SECRET@db/shop"],
        ["app:SECRET@tcp(db:3306)/shop?parseTime=true"],
        ["'postgresql://app:SECRET@db/shop'"],
        ["host=db", "password=SECRET"],
    ],
)
def test_no_error_shows_a_password_of_malformed_settings(words: list[str]) -> None:
    done = recover(*words)
    assert done.exit_code in (64, 69)
    assert "SEC" not in done.output
    assert "RET" not in done.output


@pytest.mark.usefixtures("failing_drivers")
@pytest.mark.parametrize(
    ("dsn", "status", "cause"),
    [
        ("oracle+cx://db/shop", 69, "unknown scheme oracle"),
        ("sqlite:shop.db", 64, "needs // after sqlite:"),
        ("mysql://app:pw@db", 64, "no database name"),
        ("mysql://app:pw@db/shop?sslca=a", 64, "unknown option sslca"),
        ("mysql://db:0/shop", 64, "invalid port"),
        ("mysql://one,two/shop", 64, "several hosts"),
        ("mysql://db/shop?charset=klingon", 64, "unknown charset"),
        ("mysql://db/shop?read_timeout=nan", 64, "invalid read_timeout"),
        ("mysql://db/shop?read_default_file=absent.cnf", 64, "absent.cnf"),
        ("mysql://db/shop?ssl_ca=absent.pem", 64, "ssl_ca absent.pem"),
        ("mysql://db/shop?ssl_key=a.key", 64, "without ssl_cert"),
        ("mysql://db/shop?ssl-mode=on", 64, "invalid ssl_mode"),
        ("mysql://db/shop?ssl_verify_cert=ture", 64, "invalid ssl_verify_cert"),
        ("mysql://app:pw@db/shop", 69, "(error 2003)"),
        ("postgresql://app:pw@db/shop?sslmod=require", 69, '"sslmod"'),
        ("postgresql://db/shop?sslmode=on", 69, "invalid sslmode"),
        ("host=db port=postgres", 69, "invalid port"),
        ("host=a,b port=1,2,3", 69, "one for each host"),
        ("host=db connect_timeout=5s", 69, "invalid connect_timeout"),
        ("hots=db password=pw", 69, '"hots"'),
        ("shop", 69, "missing = after a word"),
        ("sqlite://", 64, "names no file"),
        ("sqlite:///:memory:", 64, "names no file"),
        ("sqlite://shop.db", 64, "three or four slashes"),
        ("sqlite:///shop.db?mode=rwc", 64, "unknown option mode"),
        ("sqlite:///shop.db", 69, "shop.db does not exist"),
        ("sqlite:///.", 69, "cannot open"),
    ],
)
def test_an_error_names_its_cause(
    dsn: str, status: int, cause: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    done = recover(dsn)
    assert (done.exit_code, done.output.count("\n")) == (status, 1)
    assert cause in done.output
    assert not list(tmp_path.iterdir())


def test_a_missing_driver_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pymysql", None)
    monkeypatch.delitem(sys.modules, "raftcoord.cli.databases.mysql", raising=False)
    done = recover("mysql://db/shop")
    assert (done.exit_code, "pip install 'PyMySQL" in done.output) == (64, True)


def test_sqlite_paths_are_relative_or_absolute(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "my shop#1.db"
    file.touch()
    for dsn in f"SQLite+aiosqlite:///{file} ", "sqlite:///my%20shop#1.db?check_same_thread=false":
        with database_of(dsn).connect() as db, closing(db.execute("pragma database_list")) as rows:
            assert rows.fetchone()[2] == str(file)


def test_the_url_overrides_the_option_file_and_that_the_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MYSQL_PWD", "variable")
    file = tmp_path / "my.cnf"
    file.write_text(
        "!includedir /absent\n[client]\nuser = app  # a comment\n  socket=/run/my\nquick\n"
        "database=shop\n[mysqld]\nuser=mysql\n[recovery]\npassword = 'a #b'\n"
    )
    query = f"?read_default_file={file}"
    expected = {"user": "app", "unix_socket": "/run/my", "database": "shop"}
    assert mysql_arguments(f"mysql://{query}").items() >= expected.items()
    assert mysql_arguments(f"mysql://{query}")["password"] == b"variable"
    query += "&read_default_group=recovery"
    assert mysql_arguments(f"mysql://{query}")["password"] == b"a #b"
    assert mysql_arguments(f"mysql://app:url@db{query}")["password"] == b"url"
    assert "no group [recoverys]" in recover(f"mysql://{query}s").output


@pytest.mark.parametrize(
    ("options", "verifies_certificate", "verifies_name"),
    [
        ("ssl_ca={}", True, True),
        ("ssl_ca={}&ssl_mode=required", True, True),
        ("ssl_ca={}&ssl_mode=VERIFY_CA", True, False),
        ("ssl_ca={}&ssl_check_hostname=false", True, False),
        ("ssl_verify_cert=true", True, True),
        ("ssl-mode=REQUIRED", False, False),
    ],
)
def test_tls_options_choose_what_is_verified(
    tmp_path: Path, options: str, verifies_certificate: bool, verifies_name: bool
) -> None:
    query = options.format(CertificateFolder(tmp_path).ca)
    context = mysql_arguments(f"mysql://db/shop?{query}")["ssl"]
    assert (context.verify_mode == ssl.CERT_REQUIRED) == verifies_certificate
    assert context.check_hostname == verifies_name


def test_a_silent_mysql_server_is_given_up_within_a_minute() -> None:
    arguments = mysql_arguments("mysql://db/shop")
    assert arguments["connect_timeout"] + arguments["read_timeout"] <= 60
