"""Loading of the node's TLS certificate at startup, and reloading when its files change.

Each certificate is first tested in a handshake of the node with itself. If the other members would
reject it, the reason is reported and the current certificate stays in use.
"""

import logging
import os
import ssl
import time
from contextlib import suppress
from typing import Any, Final, NamedTuple

from raftcoord.consensus.transport.tls import EXPIRED, NOT_YET_VALID, names_in, wrong_with
from raftcoord.errors import ConfigInvalid
from raftcoord.server.config.config import Config
from raftcoord.server.config.sections import TlsConfig
from raftcoord.server.operations.certificates.expiry import (
    CALLBACKS_FILE,
    OWN_FILE,
    Expiry,
    expiries_in,
    expiry_problems,
)
from raftcoord.server.operations.health_problems import HealthProblem
from raftcoord.shared.file_versions import FileVersion, file_version

_log = logging.getLogger("raftcoord.tls")

POLL_INTERVAL: Final = 2.0
"""Seconds between checks of the files."""


class NotValidNow(ConfigInvalid):
    """The certificate has expired or is not valid yet according to the local clock.

    A restart may succeed once the clock has been set or the certificate renewed.

    Attributes:
        early: whether the certificate becomes valid later.
    """

    exit_code = 75
    early = False


class TlsContexts(NamedTuple):
    """TLS contexts built from one version of the files.

    Attributes:
        http: for API clients.
        client_context: for outgoing peer connections.
        server_context: for incoming peer connections.
    """

    http: ssl.SSLContext
    client_context: ssl.SSLContext
    server_context: ssl.SSLContext


class Certificates:
    """A node's current TLS contexts, for API clients and for `consensus.transport.tls`.

    Args:
        node: node id that the certificate must contain.

    Attributes:
        expiries: those of all certificates in use, including chains and CAs.

    Raises:
        ConfigInvalid: the files are unusable.
    """

    def __init__(self, files: TlsConfig, node: str) -> None:
        self._files = files
        self._node = node
        self._seen = _file_versions(files)
        self._contexts, self.expiries = _load_verified(files, node)
        self._reload_error: HealthProblem | None = None
        self._warned: list[str] = []

    def http_context(self) -> ssl.SSLContext:
        """Return the current context for API clients."""
        return self._contexts.http

    @property
    def client_context(self) -> ssl.SSLContext:
        return self._contexts.client_context

    @property
    def server_context(self) -> ssl.SSLContext:
        return self._contexts.server_context

    def names(self) -> frozenset[str]:
        """Return the DNS names in this node's certificate."""
        return names_in(_handshake(self._contexts))

    def problems(self) -> list[HealthProblem]:
        """Return the problems of a failed reload and of certificates that expire."""
        found = [self._reload_error] if self._reload_error else []
        return [*found, *expiry_problems(self._node, self.expiries)]

    def poll(self) -> None:
        """Warn of certificates that expire, and reload the files if they have changed."""
        warned = self._warned
        self._warned = [problem.text for problem in expiry_problems(self._node, self.expiries)]
        for problem in self._warned:
            if problem not in warned:
                _log.warning("%s", problem)
        seen = _file_versions(self._files)
        if seen == self._seen:
            return
        self._seen = seen  # try and report each version of the files only once
        try:
            self._contexts, self.expiries = _load_verified(self._files, self._node)
        except ConfigInvalid as error:
            if isinstance(error, NotValidNow) and error.early:
                self._seen = []  # retry: the issuer's clock may be a few seconds ahead
            refused = HealthProblem("certificate-rejected", node=self._node, error=error.detail)
            if self._reload_error is None or refused.text != self._reload_error.text:
                _log.error("%s", refused.text)
            self._reload_error = refused
        else:
            self._reload_error = None
            _log.info("%s: new connections get the new certificate", self._node)


class CertificateHealth:
    """Expiries and problems of all certificates that a node depends on.

    The system's own CAs are left out: their list always has some that are about to expire.

    Args:
        own: the node's TLS certificates; None without TLS.
    """

    def __init__(self, config: Config, own: Certificates | None) -> None:
        self._node = config.id
        self._own = own
        # aiohttp loads this file once, so a change takes effect at the next start.
        uses_tls = any(url.lower().startswith("https:") for url in config.callbacks.allow)
        path = os.environ.get(CALLBACKS_FILE) if uses_tls else None
        self._of_callbacks = expiries_in(CALLBACKS_FILE, path)

    def expiries(self) -> list[Expiry]:
        """Return the expiry of each certificate."""
        return [*(self._own.expiries if self._own else ()), *self._of_callbacks]

    def problems(self) -> list[HealthProblem]:
        """Return the problems of a failed reload and of certificates that expire."""
        own = self._own.problems() if self._own else []
        return [*own, *expiry_problems(self._node, self._of_callbacks)]


def _file_versions(files: TlsConfig) -> list[FileVersion]:
    """Return file metadata that changes whenever one of the files does."""
    paths = (files.cert, files.key, files.ca, files.clients)
    return [file_version(path) for path in paths if path]


def load_contexts(files: TlsConfig) -> TlsContexts:
    """Build the TLS contexts. Raises ConfigInvalid if the files are damaged or do not match."""
    paths = {"cert": files.cert, "key": files.key, "ca": files.ca}
    if files.clients is not None:
        paths["clients_ca"] = files.clients
    for key, path in paths.items():
        try:
            with open(path, "rb"):
                pass
        except OSError as error:
            raise _invalid(key, path, f"cannot be read: {error.strerror}") from error
    http = _context(ssl.PROTOCOL_TLS_SERVER, files)
    # A client that offers both gets the first, so only gRPC clients use HTTP/2.
    http.set_alpn_protocols(["http/1.1", "h2"])
    if files.clients is not None:
        http.verify_mode = ssl.CERT_OPTIONAL  # clients may use a credential instead
        # The file can thus name an intermediate CA without its root, which has signed others too.
        http.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        _trust(http, "clients_ca", files.clients)
    members = (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER)
    client_context, server_context = (_context(side, files) for side in members)
    for context in (client_context, server_context):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # members are verified by id, not by address
        context.verify_mode = ssl.CERT_REQUIRED
        _trust(context, "ca", files.ca)
    server_context.num_tickets = 0  # no resumption: every connection presents its certificate
    return TlsContexts(http, client_context, server_context)


def is_valid_for(files: TlsConfig, host: str) -> bool:
    """Return whether a client that connects to `host` accepts the names in the certificate."""
    contexts = load_contexts(files)
    contexts.client_context.check_hostname = True
    try:
        _handshake(contexts, host)
    except ssl.SSLCertVerificationError:
        return False
    return True


def strict_rejection(files: TlsConfig) -> str | None:
    """Return why clients on Python 3.13 or newer reject the certificate or its CA, if they do.

    Their `ssl.create_default_context` enforces RFC 5280. Nodes do not, on any version of Python.
    """
    contexts = load_contexts(files)
    contexts.client_context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        _handshake(contexts)
    except ssl.SSLCertVerificationError as error:
        return error.verify_message
    return None


def admits_sibling_authorities(files: TlsConfig) -> bool:
    """Return whether the clients' CAs include one that has signed another of them."""
    authorities = load_contexts(files).http.get_ca_certs()
    signers = {one["issuer"] for one in authorities if one["issuer"] != one["subject"]}
    return any(one["subject"] in signers for one in authorities)


def _load_verified(files: TlsConfig, node: str) -> tuple[TlsContexts, list[Expiry]]:
    """Load the files and verify that other members would accept the certificate for `node`.

    Returns:
        The contexts, and the expiries of all certificates in the files.
    """
    contexts = load_contexts(files)
    chain = expiries_in(OWN_FILE, files.cert) + expiries_in("tls.ca_file", files.ca)
    try:
        certificate = _handshake(contexts)
    except ssl.SSLCertVerificationError as error:
        wrong = _invalid("cert", files.cert, f"the certificate {wrong_with(error)}")
        if error.verify_code in (NOT_YET_VALID, EXPIRED):
            now = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
            authorities = _expired_authorities(chain) if error.verify_code == EXPIRED else ""
            detail = f"{authorities or wrong.detail}; it is {now}"
            wrong = NotValidNow(f"{detail} by this machine's clock", **wrong.fields)
            wrong.early = error.verify_code == NOT_YET_VALID
        raise wrong from error
    except ssl.SSLError as error:
        raise _invalid("cert", files.cert, f"the certificate is unusable: {error}") from error
    names = names_in(certificate)
    if node not in names:
        text = f"the certificate is for {', '.join(sorted(names)) or 'no name'}, not for {node}"
        raise _invalid("cert", files.cert, f"{text}: it needs the DNS name {node}")
    return contexts, chain + expiries_in("tls.clients_ca_file", files.clients)


def _expired_authorities(chain: list[Expiry]) -> str:
    """Name the expired CAs if the node's own certificate is not expired; otherwise return ""."""
    expired = [expiry for expiry in chain if expiry.at < time.time()]
    if any(expiry.is_own for expiry in expired):
        return ""
    return ", ".join(f"{expiry.label} has expired" for expiry in expired)


def _context(side: int, files: TlsConfig) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        # An empty password keeps OpenSSL from prompting on the terminal.
        context.load_cert_chain(files.cert, files.key, password="")
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            text = f"the key does not belong to the certificate in {files.cert}"
            raise _invalid("key", files.key, text) from error
        text = (
            f"this file and {files.key} are not a PEM certificate and its unencrypted key in UTF-8"
        )
        raise _invalid("cert", files.cert, text) from error
    return context


def _trust(context: ssl.SSLContext, key: str, path: str) -> None:
    """Trust the CAs in the file at `path`."""
    try:
        context.load_verify_locations(path)
    except ssl.SSLError as error:
        raise _invalid(key, path, "contains no PEM certificate in UTF-8") from error


def _handshake(contexts: TlsContexts, host: str | None = None) -> Any:
    """Return the certificate as a peer sees it. Raises SSLError if a peer would reject it."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller = contexts.client_context.wrap_bio(back, there, server_hostname=host)
    other = contexts.server_context.wrap_bio(there, back, server_side=True)
    for side in (caller, other, caller, other):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return other.getpeercert()


def _invalid(key: str, path: str, problem: str) -> ConfigInvalid:
    return ConfigInvalid(f"tls.{key}_file ({path}): {problem}", field=f"tls.{key}_file")
