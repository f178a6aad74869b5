"""`receive` accepts what the leader signs, and nothing else."""

import time
from http.client import HTTPMessage
from pathlib import Path
from typing import Any

import pytest

from raftcoord.client import InvalidMessage, Malformed, Message, receive
from raftcoord.server.saga_callbacks.messages import sign

SECRET = b"0123456789abcdef"
BODY = '{"cluster":"c","transaction":7,"participant":"ä","decision":null,"future":1}'.encode()
MESSAGE = Message("c", 7, "ä", None, meta={}, results={})


def signed(body: bytes = BODY, age: int = 0, secret: bytes = SECRET) -> dict[str, str]:
    return sign(secret, int(time.time()) - age, body)


def test_headers_of_any_framework() -> None:
    standard, asgi, wsgi = HTTPMessage(), [], {"wsgi.input": object()}
    for name, value in signed().items():
        standard[name] = wsgi["HTTP_" + name.upper().replace("-", "_")] = value
        asgi.append((name.lower().encode(), value.encode()))
    for headers in (standard, asgi, wsgi):
        assert receive(headers, BODY, SECRET) == MESSAGE


@pytest.mark.parametrize("secret", [SECRET + b"\n", SECRET.decode(), ["x" * 16, SECRET]])
def test_forms_of_the_secret(secret: Any) -> None:
    assert receive(signed(age=400), BODY.decode(), secret, tolerance=900) == MESSAGE


def test_rejected_requests_name_the_cause() -> None:
    for headers, body, reason in [
        ({}, BODY, "unsigned"),
        (signed(), BODY + b" ", "signature"),
        (signed(secret=b"x" * 16), BODY, "signature"),
        (signed() | {"Raftcoord-Signature": "ä"}, BODY, "signature"),
        (signed(age=400) | {"Raftcoord-Timestamp": str(int(time.time()))}, BODY, "signature"),
        (signed(age=400), BODY, "time"),
        (signed(age=-400), BODY, "time"),
        (signed(b"{}"), b"{}", "body"),
    ]:
        with pytest.raises(InvalidMessage) as caught:
            receive(headers, body, SECRET)
        assert caught.value.fields["reason"] == reason


@pytest.mark.parametrize("secret", ["", None, [], [SECRET, ""], Path("callbacks.secret")])
def test_a_missing_secret_verifies_nothing(secret: Any) -> None:
    with pytest.raises(Malformed, match="secret must be the content"):
        receive(signed(secret=b""), BODY, secret)


def of_identity(identity: str | None) -> tuple[dict[str, str], bytes]:
    body = BODY if identity is None else BODY[:-1] + b',"identity":"%b"}' % identity.encode()
    return signed(body), body


@pytest.mark.parametrize(
    ("identity", "accepted"),
    [("shop", None), ("shop", "shop"), ("shop", ["crm", "shop"]), (None, ["shop", None])],
)
def test_listed_identities_are_accepted(identity: str | None, accepted: Any) -> None:
    assert receive(*of_identity(identity), SECRET, identities=accepted).identity == identity


@pytest.mark.parametrize(
    ("identity", "accepted"),
    [("crm", ["shop", None]), ("s", "shop"), ("shop", []), (None, ["shop"])],
)
def test_other_identities_are_rejected(identity: str | None, accepted: Any) -> None:
    with pytest.raises(InvalidMessage, match=identity or "names no identity") as caught:
        receive(*of_identity(identity), SECRET, identities=accepted)
    assert caught.value.fields["reason"] == "identity"
