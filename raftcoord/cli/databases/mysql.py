"""Connects to MySQL or MariaDB with PyMySQL, given a URL.

A setting comes from the URL, or else from the option file; the password lastly from `MYSQL_PWD`.

The option file and TLS are not left to PyMySQL. It ignores a missing file, quotes a malformed line
even if that has the password, and drops the file's `ssl-ca` if an argument names a certificate.
Given only `ssl_ca`, it does not verify the server.
"""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import pymysql
from pymysql.charset import charset_by_name

from raftcoord.cli.databases import urls
from raftcoord.cli.databases.base import CannotConnect, Database, invalid
from raftcoord.shared.inputs import BOOLEANS

FORM: Final = "mysql://user:password@host:port/database?option=value"
TIMEOUTS: Final = {"connect_timeout": 10.0, "read_timeout": 45.0, "write_timeout": 45.0}
"""Default seconds. A frozen server's kernel still answers TCP's keepalives, so only a limit on each
response reveals it."""
# Below `read_timeout`, so that a wait for a lock is not reported as a lost server.
_LIMIT_LOCK_WAITS: Final = "set innodb_lock_wait_timeout = 30, lock_wait_timeout = 30"
_OPTIONS: Final = (
    *("user", "password", "unix_socket", "charset", "read_default_file", "read_default_group"),
    *("ssl_ca", "ssl_cert", "ssl_key", "ssl_mode", "ssl_verify_cert", "ssl_verify_identity"),
    *("ssl_check_hostname", "ssl-mode", *TIMEOUTS),
)
"""Options of the URL, as PyMySQL, SQLAlchemy and hosted services spell them."""
_FILE_OPTIONS: Final = {
    **{name: name for name in ("user", "password", "host", "port", "database")},
    **{name: name for name in ("ssl_ca", "ssl_cert", "ssl_key", "ssl_mode")},
    "socket": "unix_socket",
    "default_character_set": "charset",
    "ssl_verify_server_cert": "ssl_verify_identity",
}
"""Name in an option file → name here. The file's other options are meant for other programs."""
_FILE_LINE: Final = re.compile(
    r"""([\w-]+)(?:\s*=\s*(?:"(.*?)"|'(.*?)'|(.*?)))?(?:\s+#.*)?"""  # a name, its value, a comment
)
_SSL_MODES: Final = ("DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY")


class MySQL(Database):
    """A database of MySQL or MariaDB.

    Args:
        rest: the URL after `://`.
    """

    error = pymysql.MySQLError

    def __init__(self, rest: str) -> None:
        url = urls.parse(rest, FORM)
        self._settings = _settings_in(url)
        public = (value for name, value in self._settings.items() if name != "password")
        if any(map(urls.has_secret, public)):
            raise invalid("has a password inside another value: separate options by &", FORM)
        self._is_ambiguous = url.is_ambiguous(_OPTIONS)
        urls.check_options(url.options, _OPTIONS, quote=not self._is_ambiguous)
        self._arguments()

    def _arguments(self) -> dict[str, Any]:
        """Return PyMySQL's arguments. The files are read anew, as their secrets may be rotated."""
        settings = self._settings
        if path := settings.get("read_default_file"):
            settings = _read_option_file(path, settings.get("read_default_group")) | settings
        if not settings.get("database"):
            raise invalid("has no database name", FORM)
        port = settings.get("port", "3306")
        if not re.fullmatch("[0-9]{1,5}", port) or not 0 < int(port) < 2**16:
            raise invalid("has an invalid port", "1 to 65535")
        charset = settings.get("charset", "utf8mb4")
        if charset_by_name(charset) is None:
            raise invalid("has an unknown charset", "MySQL's names, such as utf8mb4")
        password = settings.get("password", os.environ.get("MYSQL_PWD", ""))
        return {
            **{name: settings.get(name) for name in ("user", "host", "unix_socket", "database")},
            # PyMySQL would encode it as Latin-1, unlike the `mysql` program.
            "password": password.encode(errors="surrogateescape"),
            "port": int(port),
            "charset": charset,
            "init_command": _LIMIT_LOCK_WAITS,
            **{name: urls.seconds(settings, name, default=TIMEOUTS[name]) for name in TIMEOUTS},
            **_tls_arguments(settings),
        }

    @contextmanager
    def connect(self) -> Iterator[Any]:
        """Open a connection. Raises CannotConnect, and Malformed if a file has become invalid."""
        arguments = self._arguments()
        try:
            connection = pymysql.connect(**arguments)
        # Not only MySQLError: a port with another protocol raises struct.error, for example.
        except Exception as error:  # noqa: BLE001
            if self._is_ambiguous:
                text = "cannot connect, and the reason might quote a part of the password"
                raise CannotConnect(f"{text}: {urls.ENCODING_ADVICE}") from None
            raise CannotConnect(self.describe(error)) from None
        try:
            if "ssl" in arguments:
                _require_tls(connection)
            yield connection
        finally:
            with suppress(pymysql.MySQLError):  # it may be closed already
                connection.close()

    def describe(self, error: Exception) -> str:
        """Return the text of an error, which PyMySQL would show as a tuple."""
        match error.args:
            case (0, ""):
                return "the connection to the server was lost"
            case (int(number), str(text)):
                return f"{text} (error {number})"
        return f"{type(error).__name__}: {error}"


def _settings_in(url: urls.Url) -> dict[str, str]:
    """Return the settings of a URL that are not empty."""
    if len(url.hosts) > 1:
        raise invalid("has several hosts", FORM)
    host, port = url.hosts[0]
    settings = {
        "user": url.user,
        "password": url.password,
        "unix_socket" if host.startswith("/") else "host": host,  # as in dj-database-url
        "port": "" if port is None else str(port),
        "database": url.database,
        **{name.replace("-", "_"): value for name, value in url.options.items()},
    }
    return {name: value for name, value in settings.items() if value}


def _read_option_file(path: str, group: str | None) -> dict[str, str]:
    """Return the settings in the groups `client` and `group`. `!include` is not followed."""
    try:
        text = Path(os.path.expanduser(path)).read_text("utf-8-sig", "surrogateescape")
    except (OSError, ValueError) as error:
        raise invalid(f"has an unreadable read_default_file: {error}", "an option file") from None
    wanted = {"client", (group or "client").lower()}
    groups: list[str] = []
    settings = {}
    for line in map(str.strip, text.split("\n")):
        if line.startswith("["):
            groups.append(line[1:].partition("]")[0].strip().lower())
        elif groups and groups[-1] in wanted and (found := _FILE_LINE.fullmatch(line)):
            name = _FILE_OPTIONS.get(found[1].lower().replace("-", "_"))
            value = found[2] or found[3] or found[4]
            if name == "ssl_verify_identity":
                value = value or "true"  # a flag needs no value
            if name and value:
                settings[name] = value
    if (group or "client").lower() not in groups:
        raise invalid(f"names {path}, which has no group [{group or 'client'}]", "an option file")
    return settings


def _flag(settings: Mapping[str, str], name: str) -> bool | None:
    if name not in settings:
        return None
    if settings[name].lower() not in BOOLEANS:
        raise invalid(f"has an invalid {name}", "true, false")
    return BOOLEANS[settings[name].lower()]


def _ssl_mode(settings: Mapping[str, str]) -> str:
    """Return the `--ssl-mode` of MySQL's programs that the settings amount to."""
    has_ca = "ssl_ca" in settings
    mode = settings.get("ssl_mode", "").upper()
    if mode and mode not in _SSL_MODES:
        raise invalid("has an invalid ssl_mode", ", ".join(_SSL_MODES))
    verify_cert = _flag(settings, "ssl_verify_cert")
    verify_name = {_flag(settings, name) for name in ("ssl_verify_identity", "ssl_check_hostname")}
    # The settings mix MySQL's `ssl_mode` with the drivers' flags. Unless TLS is disabled, the
    # strictest one wins, so that a requested check is never dropped.
    if mode == "DISABLED":
        return mode
    if mode == "VERIFY_IDENTITY" or True in verify_name:
        return "VERIFY_IDENTITY"
    if mode == "VERIFY_CA":
        return mode
    # A CA implies verification, also of the host name, unless a flag turns that off.
    if verify_cert or (has_ca and verify_cert is None):
        return "VERIFY_CA" if False in verify_name else "VERIFY_IDENTITY"
    if mode == "REQUIRED" or has_ca or "ssl_cert" in settings or "ssl_key" in settings:
        return "REQUIRED"
    return "PREFERRED"


def _tls_arguments(settings: Mapping[str, str]) -> dict[str, Any]:
    mode = _ssl_mode(settings)
    if mode == "DISABLED":
        return {"ssl_disabled": True}
    if mode == "PREFERRED":
        return {}
    if "ssl_key" in settings and "ssl_cert" not in settings:
        raise invalid("has ssl_key without ssl_cert", "both, or a certificate file with its key")
    # Not create_default_context(): from Python 3.13 on, it rejects MySQL's generated certificates.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = mode == "VERIFY_IDENTITY"
    if mode == "REQUIRED":
        context.verify_mode = ssl.CERT_NONE
    elif "ssl_ca" in settings:
        with _loading(f"ssl_ca {settings['ssl_ca']}"):
            context.load_verify_locations(settings["ssl_ca"])
    else:
        context.load_default_certs()
    if "ssl_cert" in settings:
        with _loading(f"ssl_cert {settings['ssl_cert']} or its key"):
            # With no password at all, OpenSSL would prompt for that of an encrypted key.
            context.load_cert_chain(settings["ssl_cert"], settings.get("ssl_key"), password="")
    return {"ssl": context}


@contextmanager
def _loading(file: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        raise invalid(f"has an unusable {file}: {error}", "unencrypted PEM files") from None


def _require_tls(connection: Any) -> None:
    """Raise CannotConnect without TLS. PyMySQL 1.1 continues in plain text if a server has none."""
    with connection.cursor() as cursor:
        cursor.execute("show session status like 'Ssl_cipher'")
        if not any(cipher for _, cipher in cursor.fetchall()):
            raise CannotConnect("--dsn requires TLS, but the server does not offer it")
