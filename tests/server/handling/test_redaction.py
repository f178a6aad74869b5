"""A credential that a client sends in the wrong place appears in no output."""

import logging
from pathlib import Path

import pytest

from raftcoord.client import Client
from raftcoord.errors import Malformed, redacted
from raftcoord.server.config import logs
from raftcoord.server.handling.auth import new_credential, operator_credential
from tests.server.handling.access_helpers import identity
from tests.server.harness import in_loop, served
from tests.server.operations.audit_helpers import audited
from tests.server.operations.helpers import PARENT, logged_fields, traced

each_credential = pytest.mark.parametrize(
    "credential", [new_credential().text, operator_credential(b"s")], ids=["issued", "operator"]
)


def secret_of(credential: str) -> str:
    """Return the start of the secret, which a truncated quotation would also have."""
    return credential.partition(".")[2][:32]


@each_credential
def test_only_the_public_part_remains(credential: str) -> None:
    public = credential.partition(".")[0]
    assert redacted(f"a {credential}/b {credential[:-3]}") == f"a {public}.***/b {public}.***"
    assert redacted(credential.replace(".", "%2E")) == f"{public}%2E***"


@pytest.mark.parametrize("end", ["json", "ab" * 32, "123e4567-e89b-12d3-a456-426614174000"])
def test_similar_names_are_unchanged(end: str) -> None:
    assert redacted(f"0123456789abcdef.{end}") == f"0123456789abcdef.{end}"


@each_credential
@in_loop
async def test_a_misplaced_credential_is_not_repeated(
    credential: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with audited(tmp_path / "audit", reads=True) as (server, admin, log):
        _, spans = traced(server)
        ann = await identity(admin, "ann")
        headers = {"traceparent": PARENT, "X-Request-Id": credential, "Idempotency-Key": credential}
        server.node.faults.append("overloaded")
        replies = [await admin("PUT", f"/v1/rings/{credential}", {}, **headers)]
        for method, target in (
            ("DELETE", "/v1/credentials/{}"),
            ("GET", "/v1/credentials/{}"),
            ("DELETE", "/v1/credential/{}"),
            ("DELETE", "/v1/identities/{}"),
            ("GET", "/v1/rings/{}"),
            ("GET", "/v1/locks?{}"),
            ("GET", "/v1/locks?limit={}"),
        ):
            path = target.format(credential)
            replies += [await client(method, path, **headers) for client in (admin, ann)]
        replies.append(await admin("GET", "/metrics"))
    assert logged_fields(caplog)
    attributes = [dict(span.attributes or {}) for span in spans.get_finished_spans()]
    for output in (replies, log.lines(), attributes, logged_fields(caplog)):
        assert secret_of(credential) not in str(output)


@pytest.mark.parametrize(
    "line",
    [
        "Authorization: Bearer {}\x00",
        "Authorization: Bearer {}\rx",
        "Authorization : Bearer {}",
        "Authorization Bearer {}",
        "Authorization: Bearer {}" + "x" * 9_000,
    ],
    ids=["nul", "return", "space", "colon", "long"],
)
@in_loop
async def test_a_malformed_header_line_is_not_quoted(line: str) -> None:
    async with served() as server:
        connection = await server.connect()
        head = f"GET /v1/locks HTTP/1.1\r\nHost: localhost\r\n{line.format('hunter2')}\r\n\r\n"
        connection.writer.write(head.encode())
        reply = await connection.read_response()
        connection.close()
    assert reply.status == 400
    assert b"hunter2" not in reply.body


@each_credential
@pytest.mark.parametrize("log_format", logs.FORMATS)
def test_log_lines_omit_secrets(credential: str, log_format: str) -> None:
    error = ValueError(credential)
    record = logging.makeLogRecord(
        {"msg": credential, "about": {"url": credential}, "exc_info": (ValueError, error, None)}
    )
    assert secret_of(credential) not in logs.formatter(log_format, "n1").format(record)


@each_credential
def test_the_client_does_not_quote_a_credential_of_the_wrong_type(credential: str) -> None:
    with pytest.raises(Malformed) as raised:
        Client(credential=credential.encode())  # type: ignore[arg-type]
    assert secret_of(credential) not in str(raised.value)
