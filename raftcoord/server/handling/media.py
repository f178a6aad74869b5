"""Content negotiation: the format of a request body, and the preferred format of the response."""

from functools import lru_cache
from typing import Final

from multidict import CIMultiDict, CIMultiDictProxy

Headers = CIMultiDict[str] | CIMultiDictProxy[str]
"""The headers of a request. Requests share them, so they must not be changed."""

JSON: Final = "application/json"
MSGPACK: Final = "application/msgpack"
_MSGPACK: Final = (MSGPACK, "application/vnd.msgpack", "application/x-msgpack")
MAX_ACCEPT: Final = 8_192
"""Characters of Accept that count. Parsing the megabyte that 128 lines can hold takes a second."""


def media_type(header: str | None) -> str:
    """Return a Content-Type without its parameters, in lower case; empty if there is none."""
    return "" if header is None else header.partition(";")[0].strip().lower()


def is_msgpack(header: str | None) -> bool:
    """Return whether a Content-Type is MessagePack."""
    return header != JSON and media_type(header) in _MSGPACK


def wants_msgpack(headers: Headers) -> bool:
    """Return whether the response should be MessagePack (see `prefers_msgpack`)."""
    accept = headers.get("Accept")
    if accept == JSON:
        return False
    if accept is not None:  # several lines are one list (RFC 9110 §5.3)
        accept = _accept(headers)
    return prefers_msgpack(accept, headers.get("Content-Type"))


@lru_cache(maxsize=512)
def prefers_msgpack(accept: str | None, content: str | None) -> bool:
    """Return whether a client prefers MessagePack to JSON (RFC 9110 §12.5.1).

    If both have the same weight, MessagePack wins if the client lists it explicitly or sent its
    body in it. A client that accepts neither gets JSON.

    Args:
        accept: the Accept header.
        content: the Content-Type header.
    """
    weights = _weights("*/*" if accept is None or not accept.strip() else accept)
    json = _weight(weights, JSON)
    named = [weights[name] for name in _MSGPACK if name in weights]
    msgpack = max(named) if named else _weight(weights, MSGPACK)
    if msgpack != json:
        return msgpack > json
    return msgpack > 0 and (bool(named) or is_msgpack(content))


def accepts_html(headers: Headers) -> bool:
    """Return whether the client is a browser: it lists HTML and ranks it no lower than JSON."""
    weights = _weights(_accept(headers))
    html = weights.get("text/html", 0.0)
    return html > 0 and html >= _weight(weights, JSON)


def metrics_type(headers: Headers) -> bytes:
    """Return the Content-Type of the metrics, whose text is valid in both versions of its format.

    Scrapers that predate version 1.0.0 ask for 0.0.4, and some reject any other.
    """
    weights = {"1.0.0": 0.0, "0.0.4": 0.0}  # the first wins a tie
    for item in _accept(headers).lower().split(","):
        name, *parameters = (part.strip().replace('"', "") for part in item.split(";"))
        for version, weight in weights.items():
            if name == "text/plain" and f"version={version}" in parameters:
                weights[version] = max(weight, _quality(parameters))
    return f"text/plain; version={max(weights, key=weights.__getitem__)}; charset=utf-8".encode()


def _accept(headers: Headers) -> str:
    return ",".join(headers.getall("Accept", ()))[:MAX_ACCEPT]


def _weights(accept: str) -> dict[str, float]:
    """Return the weight of each media range in an Accept header."""
    weights: dict[str, float] = {}
    for item in accept.lower().split(","):
        name, *parameters = (part.strip() for part in item.split(";"))
        weights[name] = max(_quality(parameters), weights.get(name, 0.0))
    return weights


def _quality(parameters: list[str]) -> float:
    """Return the value of `q` (RFC 9110 §12.4.2); 1 if it is missing or not a number."""
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        if name.strip() == "q":
            try:
                return min(max(float(value), 0.0), 1.0)
            except ValueError:
                return 1.0
    return 1.0


def _weight(weights: dict[str, float], name: str) -> float:
    """Return the weight of a media type: that of the most specific range that covers it."""
    for covering in (name, name.partition("/")[0] + "/*", "*/*"):
        if covering in weights:
            return weights[covering]
    return 0.0
