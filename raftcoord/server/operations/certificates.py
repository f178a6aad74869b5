"""The certificate of a node: read at its start, and again whenever its files change.

A new one is tried before it is used, in a handshake of this node with itself: what the others
would refuse is refused here, with the reason, and the present one stays in use.
"""

import asyncio
import logging
import os
import ssl
import time
from contextlib import suppress
from typing import Any, Final, NamedTuple

from raftcoord.consensus.transport.tls import EXPIRED, NOT_YET_VALID, names_in, wrong_with
from raftcoord.errors import ConfigInvalid
from raftcoord.server.config.config import TlsConfig

_log = logging.getLogger("raftcoord.tls")

LOOK: Final = 2.0
"""Seconds between two looks at the files."""
SOON: Final = 7 * 86_400
"""Seconds before its end from which on a certificate is complained of."""


class NotValidNow(ConfigInvalid):
    """The certificate is valid, but not at the time that this machine's clock shows.

    Another start may help: the clock may be set by then, or the certificate renewed. `early`: it
    will be valid later.
    """

    exit_code = 75
    early = False


class Made(NamedTuple):
    """What is made of one state of the files: for callers of the API, and for both sides of a
    connection between members (`consensus.encryption.Contexts`)."""

    door: ssl.SSLContext
    calling: ssl.SSLContext
    called: ssl.SSLContext


class Certificates:
    """The TLS of a node; for its peers, `consensus.encryption.Contexts`.

    Args:
        node: the id that the certificate must name.

    Raises:
        ConfigInvalid: the files cannot be used; one sentence says why.
    """

    def __init__(self, files: TlsConfig, node: str) -> None:
        self._files = files
        self._node = node
        self._seen = _state(files)
        self._made, self._end = _tried(files, node)
        self._refused = ""
        self._told = False
        self._timer: asyncio.TimerHandle | None = None

    def door(self) -> ssl.SSLContext:
        """For a caller of the API."""
        return self._made.door

    @property
    def calling(self) -> ssl.SSLContext:
        return self._made.calling

    @property
    def called(self) -> ssl.SSLContext:
        return self._made.called

    def problems(self) -> list[str]:
        """What is wrong with it, a sentence for each thing."""
        found = [self._refused] if self._refused else []
        if time.time() > self._end - SOON:
            ends = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(self._end))
            found.append(f"the certificate of {self._node} ends at {ends}: renew it")
        return found

    def watch(self) -> None:
        """Look at the files from now on, until `close`."""
        self._timer = asyncio.get_running_loop().call_later(LOOK, self._look)

    def close(self) -> None:
        """Look no more."""
        if self._timer is not None:
            self._timer.cancel()

    def _look(self) -> None:
        self.watch()
        if not self._told and time.time() > self._end - SOON:
            self._told = True
            _log.warning("%s", self.problems()[-1])
        seen = _state(self._files)
        if seen == self._seen:
            return
        self._seen = seen  # whatever comes of it: it is tried, and told of, once
        try:
            self._made, self._end = _tried(self._files, self._node)
        except ConfigInvalid as error:
            if isinstance(error, NotValidNow) and error.early:
                self._seen = []  # try it again: clocks of two machines differ by some seconds
            refused = f"{self._node}: {error.detail}; the one before stays in use"
            if refused != self._refused:
                _log.error("%s", refused)
            self._refused = refused
        else:
            self._refused, self._told = "", False
            _log.info("%s: new connections get the new certificate", self._node)


def _state(files: TlsConfig) -> list[tuple[int, ...]]:
    """What changes when a file does."""
    states: list[tuple[int, ...]] = []
    for path in filter(None, (files.cert, files.key, files.ca, files.clients)):
        state: tuple[int, ...] = ()
        with suppress(OSError):
            found = os.stat(path)
            state = (found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns)
        states.append(state)
    return states


def make(files: TlsConfig) -> Made:
    """Read the files. Raises ConfigInvalid where they are damaged or do not fit together."""
    paths = {"cert": files.cert, "key": files.key, "ca": files.ca}
    if files.clients is not None:
        paths["clients_ca"] = files.clients
    for key, path in paths.items():
        try:
            with open(path, "rb"):
                pass
        except OSError as error:
            raise _invalid(key, path, f"cannot be read: {error.strerror}") from error
    door = _context(ssl.PROTOCOL_TLS_SERVER, files)
    if files.clients is not None:
        door.verify_mode = ssl.CERT_OPTIONAL  # who shows none may have a credential
        _let_sign(door, "clients_ca", files.clients)
    members = (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER)
    calling, called = (_context(side, files) for side in members)
    for context in (calling, called):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # a member is known by its id, wherever it is
        context.verify_mode = ssl.CERT_REQUIRED
        _let_sign(context, "ca", files.ca)
    called.num_tickets = 0  # each connection shows its certificate, and none is taken on a ticket
    return Made(door, calling, called)


def _tried(files: TlsConfig, node: str) -> tuple[Made, float]:
    """Read them, and see whether another member would take this node for what it is. With what was
    made, the time at which the certificate ends, in seconds since 1970."""
    made = make(files)
    try:
        shown = _shown(made)
    except ssl.SSLCertVerificationError as error:
        wrong = _invalid("cert", files.cert, f"the certificate {wrong_with(error)}")
        if error.verify_code in (NOT_YET_VALID, EXPIRED):
            now = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
            wrong = NotValidNow(
                f"{wrong.detail}; it is {now} by this machine's clock", **wrong.fields
            )
            wrong.early = error.verify_code == NOT_YET_VALID
        raise wrong from error
    except ssl.SSLError as error:
        raise _invalid("cert", files.cert, f"the certificate is of no use: {error}") from error
    names = names_in(shown)
    if node not in names:
        text = f"the certificate is for {', '.join(sorted(names)) or 'nobody'}, and not for {node}"
        raise _invalid("cert", files.cert, f"{text}: it needs the DNS name {node}")
    return made, ssl.cert_time_to_seconds(shown["notAfter"])


def _context(side: int, files: TlsConfig) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        # With a password that is none, OpenSSL does not ask for one on the terminal.
        context.load_cert_chain(files.cert, files.key, password="")
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            text = f"the key does not belong to the certificate in {files.cert}"
            raise _invalid("key", files.key, text) from error
        text = f"this and {files.key} are no certificate and its key, in PEM and without a password"
        raise _invalid("cert", files.cert, text) from error
    return context


def _let_sign(context: ssl.SSLContext, key: str, path: str) -> None:
    """Take certificates that authorities in this file signed."""
    try:
        context.load_verify_locations(path)
    except ssl.SSLError as error:
        raise _invalid(key, path, "holds no certificate in PEM") from error


def _shown(made: Made) -> Any:
    """The certificate as another member gets to see it. Raises SSLError where none takes it."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller = made.calling.wrap_bio(back, there)
    other = made.called.wrap_bio(there, back, server_side=True)
    for side in (caller, other, caller, other):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return other.getpeercert()


def _invalid(key: str, path: str, problem: str) -> ConfigInvalid:
    return ConfigInvalid(f"tls.{key}_file ({path}): {problem}", field=f"tls.{key}_file")
