"""Connection settings: node addresses, TLS files and the credential."""

import logging
import os
import re
import ssl
from collections.abc import Callable, Iterable
from typing import Any, Final
from urllib.parse import urlsplit

from raftcoord.client.transport.node_lists import split_nodes
from raftcoord.errors import Malformed
from raftcoord.shared import arguments
from raftcoord.shared.file_versions import FileVersion, file_version

PORT = 8080
NODES = "RAFTCOORD_NODES"
"""Environment variable with the default node addresses."""
CA = "RAFTCOORD_CA"
"""Environment variable with the path of the CA certificates."""
CERT, KEY = "RAFTCOORD_CERT", "RAFTCOORD_KEY"
"""Environment variables with the paths of the client certificate and its key."""
CREDENTIAL = "RAFTCOORD_CREDENTIAL"
"""Environment variable with the default credential."""
DEFAULT = f"http://127.0.0.1:{PORT}"
_SCHEMES = {"raftcoord": "http", "http": "http", "https": "https"}
_NOT_IN_HOST: Final = re.compile(r"""["'`\[\](){}<>$=;\\|\s]""")
"""Characters that are left over from quoting or from a template, and are in no host name."""
_PASSWORD: Final = re.compile(r"(?<=[/'\"])[^/'\"]*@")
"""The user and password of a quoted address, which errors and logs must not show."""
ALLOWED = "host:port or http(s)://host:port, comma-separated or as a list"

File = str | os.PathLike[str] | None
TlsProvider = Callable[[], ssl.SSLContext | None]
"""Returns the TLS context for a new connection, or None for the system default."""
_log: Final = logging.getLogger("raftcoord.client")


def parse_addresses(addresses: str | Iterable[str]) -> tuple[str, ...]:
    """Return the node URLs in the given order, without duplicates.

    Raises:
        Malformed: there is not a valid address, or one is invalid.
    """
    untyped: Any = addresses
    if isinstance(untyped, bytes) or not isinstance(untyped, Iterable):
        raise TypeError(f"addresses must be {ALLOWED}; not {type(untyped).__name__}")
    texts = [addresses] if isinstance(addresses, str) else list(addresses)
    scheme = "raftcoord"
    urls = dict[str, None]()
    impossible: list[str] = []
    for text in texts:
        for address in split_nodes(arguments.name("addresses", text)) or [""]:
            parsed = _url(address, scheme)
            if parsed is None:
                raise _invalid(addresses, f"{address!r} is not a valid address")
            scheme, url = parsed  # in https://a:1,b:2 both use https
            if url is None:
                impossible.append(f"{address!r} is not a valid address")
            else:
                urls[url] = None
    if not urls:
        raise _invalid(addresses, impossible[0] if impossible else "no node address was given")
    for problem in impossible:  # as with a name that does not resolve, the other nodes suffice
        _log.warning("%s", _invalid(addresses, problem).detail)
    return tuple(urls)


def _invalid(addresses: object, problem: str) -> Malformed:
    """Return the error for a list of nodes. It names the variable, whichever caller has read it."""
    source = f"{NODES}: " if addresses == os.environ.get(NODES) else ""
    problem = _PASSWORD.sub("***@", problem)
    return Malformed(f"{source}{problem}; use {ALLOWED}", field="addresses", allowed=ALLOWED)


def check_path(option: str, path: Any) -> None:
    """Raise WrongType unless `path` is a path or None."""
    if path is not None and not isinstance(path, str | bytes | os.PathLike):
        text = f"{option} must be the path of a PEM file, not {type(path).__name__}"
        raise arguments.WrongType(text, field=option, allowed="a path")


def create_tls_context(
    ca: File, urls: tuple[str, ...], cert: File = None, key: File = None
) -> ssl.SSLContext | None:
    """Return the TLS context for https:// addresses, or None for the system default.

    Environment variables apply only if there is an https:// address.

    Args:
        ca: PEM file with the certificate authorities. Defaults to RAFTCOORD_CA.
        urls: node URLs.
        cert: PEM file with the client certificate. Defaults to RAFTCOORD_CERT with RAFTCOORD_KEY.
        key: PEM file with the private key, unless `cert` contains it.

    Raises:
        Malformed: a file cannot be used, or is given together with an unencrypted address.
    """
    plain = [url for url in urls if not url.startswith("https://")]
    # A caller that passes certificates expects encryption, and must not silently lack it.
    for given, file in (("ca", ca), ("cert", cert)):
        if file is not None and plain:
            text = f"{given} is given, and {plain[0]} is not encrypted: use https://"
            raise Malformed(text, field="addresses", allowed="https://host:port")
    if key is not None and cert is None:
        raise Malformed("key is given without cert", field="key", allowed="both, or cert alone")
    # Certificate and key are a pair, so both come from the arguments or both from the environment.
    if cert is None:
        cert, key = os.environ.get(CERT), os.environ.get(KEY)
    file = os.environ.get(CA) if ca is None else ca
    if not (file or cert) or len(plain) == len(urls):
        return None
    context = _load_ca(file)
    if cert:
        try:
            # Without a password, OpenSSL would prompt for that of an encrypted key.
            context.load_cert_chain(cert, key or None, password="")
        except OSError as error:
            is_invalid = isinstance(error, ssl.SSLError)
            reason = (
                "expected a PEM certificate and its key in UTF-8" if is_invalid else error.strerror
            )
            text = f"the certificate {os.fspath(cert)} cannot be used: {reason}"
            raise Malformed(text, field="cert", allowed="PEM files, without a password") from error
    return context


def _load_ca(file: File) -> ssl.SSLContext:
    try:
        return ssl.create_default_context(cafile=file or None)
    except OSError as error:
        assert file is not None
        reason = (
            "it contains no PEM certificate in UTF-8"
            if isinstance(error, ssl.SSLError)
            else error.strerror
        )
        text = f"the CA file {os.fspath(file)} cannot be used: {reason}"
        raise Malformed(text, field="ca", allowed="a PEM file") from error


def _url(address: str, scheme: str) -> tuple[str, str | None] | None:
    """Return the scheme as written and the URL, or None if the address has an invalid form.

    The URL is None if no host can have that name.
    """
    address = address.replace("\t", " ")  # `urlsplit` would drop a tab, and join two names
    try:
        parts = urlsplit(address if "://" in address else f"{scheme}://{address}")
        host, port = parts.hostname, parts.port
    except ValueError:
        return None
    extra = parts.path.strip("/") or parts.query or parts.fragment or parts.username
    if not host or port == 0 or extra or parts.scheme not in _SCHEMES:
        return None
    if _NOT_IN_HOST.search(host):
        return parts.scheme, None
    name = f"[{host}]" if ":" in host else host
    return parts.scheme, f"{_SCHEMES[parts.scheme]}://{name}:{port or PORT}"


def check_credential(credential: str | None) -> str | None:
    """Return the stripped credential, or None. Raises Malformed if a header cannot carry it."""
    if not credential:
        return None
    # A credential that was read from a file may begin with the file's byte order mark.
    stripped = arguments.text("credential", credential).removeprefix("\ufeff").strip()
    if not (stripped.isascii() and stripped.isprintable() and " " not in stripped):
        text = "the credential contains invalid characters"  # never echo the secret
        raise Malformed(text, field="credential", allowed="the credential as issued")
    return stripped


class ReloadingTls:
    """A `TlsProvider` that reloads its files when they change, so certificates can be rotated.

    Arguments and errors are those of `create_tls_context`. If a reload fails, the previous context
    stays in use: a certificate and its key are not replaced at the same instant.
    """

    def __init__(self, ca: File, urls: tuple[str, ...], cert: File, key: File) -> None:
        for option, path in (("ca", ca), ("cert", cert), ("key", key)):
            check_path(option, path)
        self._args = ca, urls, cert, key
        own = (cert, key) if cert is not None else (os.environ.get(CERT), os.environ.get(KEY))
        self._files = [file for file in (ca or os.environ.get(CA), *own) if file]
        self._seen = self._state()
        self._context = create_tls_context(*self._args)

    def __call__(self) -> ssl.SSLContext | None:
        """Return the context for a new connection."""
        if self._context is not None and (seen := self._state()) != self._seen:
            self._seen = seen
            try:
                self._context = create_tls_context(*self._args)
            except Malformed as error:
                _log.warning("%s; keeping the previous TLS settings", error.detail)
        return self._context

    def _state(self) -> list[FileVersion]:
        """Return a fingerprint of each file that changes when the file does."""
        return [file_version(file) for file in self._files]


def peer_url(url: str, address: str) -> str:
    """Return the URL of another node's `host:port`, with the scheme of this node's URL."""
    return f"{url.partition('://')[0]}://{address}"
