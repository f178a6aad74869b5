"""The response is the same, byte for byte, whether `heads` or aiohttp has parsed the request.

Each scenario runs once with either. These must be equal: the responses except for their Date,
the number of writes, the log entries, whether the connection closes, and the cleanup after it
closes.
"""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftcoord.commands import Envelope, ReleaseLock, encode
from tests.server.connections.parsers_agree_helpers import (
    ACQUIRE,
    ACQUIRE_BODY,
    RELEASE,
    SESSION,
    STATUS,
    UNUSUAL,
    find_leader,
    get,
    lose_leader,
    lose_outcome,
    post,
    splits,
)
from tests.server.connections.wire import Step, compare_paths
from tests.server.handling.bad_input_helpers import CASES
from tests.server.harness import Harness, in_loop, reject_ordinary_requests


def release(owner: str, token: int, name: str = "held") -> Step:
    """Return a step in which another client releases a lock."""

    def step(server: Harness) -> None:
        command = ReleaseLock(name, owner, token)
        server.node.append(encode(Envelope("other", 1, 3, 3, "", command)))

    return step


def hold(server: Harness) -> None:
    server.node.hold()


def let_go(server: Harness) -> None:
    server.node.resume()


SCENARIOS: dict[str, list[Step]] = {
    "refresh": [
        ACQUIRE,
        post("refresh", {"owner": "w", "token": 2}),
        post("refresh", {"owner": "w", "token": 2, "ttl": 60}),
        post("refresh", {"owner": "w", "token": 2, "ttl": None}),
        post("refresh", {"owner": "w", "token": 2, "ttl": 0}),
        post("refresh", {"owner": "w", "token": 7}),
        post("refresh", {"owner": "w", "session": 1, "token": 2}),
        RELEASE,
        post("refresh", {"owner": "w", "token": 2}),
    ],
    "read": [get(), get("free"), get("n" * 256), get("n" * 257), get(".a"), get("a%20b")],
    "read between others": [get(), ACQUIRE, get("a"), STATUS, get(), RELEASE, get("a")],
    "read twice at once": [get() + get(), (get(), get("a"), ACQUIRE), (get()[:9], get()[9:])],
    "read with a body": [get("a", b"Content-Length: 2") + b"{}", get()],
    "read with a content type": [get("a", b"Content-Type: application/json"), get()],
    "read as MessagePack": [get("a", b"Accept: application/msgpack"), get()],
    "read with a condition": [get("a", b"If-None-Match: *"), get("a", b"If-Match: *")],
    "read with a query": [get("a?consistency=stale"), get("a?x=1"), get("a?")],
    "read and close": [get("a", b"Connection: close")],
    "read without a leader": [lose_leader, get(), ACQUIRE, find_leader, get()],
    "read under overload": [
        lambda server: setattr(server.gateway.reads, "limit", 0),
        get(),
    ],
    "read while the node stops": [lambda server: server.gateway.close(), get()],
    "acquire and release": [ACQUIRE, RELEASE],
    "twice": [ACQUIRE, ACQUIRE],
    "held": [post(target="/v1/locks/held/acquire")],
    "release with another holder's token": [post("release", {"owner": "w", "token": 1})],
    "release a free lock": [post("release", {"owner": "w", "token": 7})],
    "with a session": [post(body={"owner": "w", "session": 1})],
    "with an unknown session": [post(body={"owner": "w", "session": 9})],
    "with a session and a ttl": [post(body={"owner": "w", "session": 1, "ttl": 5})],
    "release with a session": [
        post(body={"owner": "w", "session": 1}),
        post("release", {"owner": "w", "session": 1, "token": 2}),
    ],
    "with meta": [post(body={"owner": "w", "ttl": 1, "meta": {"a": [1, None, "é"]}})],
    "spaces": [post(body=b' { "owner" : "w" ,\r\n "ttl" : 1.5e0 } ')],
    "a field twice": [post(body=b'{"owner":"v","owner":"w","ttl":1}')],
    "levels": [post(target="/v1/locks/orders%2F42/acquire")],
    "percent": [post(target="/v1/locks/%C3%A9%20%25/acquire")],
    "no utf-8": [post(target="/v1/locks/%FF/acquire")],
    "half a percent": [post(target="/v1/locks/%4/acquire"), post(target="/v1/locks/%/acquire")],
    "marks": [post(target="/v1/locks/a+b~c_d-e.f:g@h!i$j&k'l(m)n*o,p;q=r/acquire")],
    "a long name": [post(target=f"/v1/locks/{'n' * 256}/acquire")],
    "a name of dots": [post(target=f"/v1/locks/{dots}/acquire") for dots in ("...", "..", ".")],
    "a wait that is not needed": [post(body={"owner": "w", "ttl": 1, "wait": 5})],
    "a wait": [
        post(target="/v1/locks/held/acquire", body={"owner": "w", "ttl": 1, "wait": 60}),
        release("other", 1),
    ],
    "a wait that ends": [
        post(target="/v1/locks/held/acquire", body={"owner": "w", "ttl": 1, "wait": 60}),
        lambda server: server.node.advance(60_000),
    ],
    "disconnect while waiting": [
        post(target="/v1/locks/held/acquire", body={"owner": "w", "ttl": 1, "wait": 60})
    ],
    "requests pipelined after a wait": [
        post(target="/v1/locks/held/acquire", body={"owner": "w", "ttl": 1, "wait": 60}),
        ACQUIRE,
        STATUS,
        release("other", 1),
    ],
    "disconnect before the outcome": [hold, ACQUIRE],
    "disconnect before the outcome of a release": [ACQUIRE, hold, RELEASE],
    "more comes before the outcome": [hold, ACQUIRE, SESSION, RELEASE, STATUS, let_go],
    "after an ordinary request": [hold, SESSION, ACQUIRE, RELEASE, let_go],
    "two in one piece": [ACQUIRE + RELEASE],
    "at once": [(ACQUIRE, RELEASE, ACQUIRE)],
    "at once behind another": [(SESSION, ACQUIRE, STATUS, RELEASE)],
    "at once behind half of another": [(SESSION[:-3], SESSION[-3:], ACQUIRE), (STATUS[:-1], b"\n")],
    "a body at once behind its head": [
        (ACQUIRE[:-22], ACQUIRE[-22:]),
        (RELEASE[:-5], RELEASE[-5:]),
    ],
    "all in one piece": [STATUS + ACQUIRE + SESSION + RELEASE + STATUS + ACQUIRE],
    "forty in one piece": [(ACQUIRE + RELEASE) * 20],
    "a thousand refusals in one piece": [post(body=b"{") * 1_000],
    "a large body": [post(body=b'{"owner":"w","ttl":1' + b" " * 20_000 + b"}")],
    "the largest plain body": [post(body=b'{"owner":"w","ttl":1' + b" " * 8_171 + b"}")],
    "acquires under overload": [  # enough of them to change the length of the request id
        reject_ordinary_requests,
        *[ACQUIRE, RELEASE] * 11,
    ],
    "too many waiters": [
        lambda server: setattr(server.gateway.acquires, "_limit", 0),
        ACQUIRE,
        post("release", {"owner": "w", "token": 1}),
    ],
    "capacity for releases only": [
        ACQUIRE,
        lambda server: server.gateway.submissions._load.__setitem__(False, 1 << 20),
        post(target="/v1/locks/b/acquire"),
        RELEASE,
    ],
    "refused": [lambda server: server.node.faults.append("storage-full"), ACQUIRE],
    "overloaded": [lambda server: server.node.faults.append("overloaded"), RELEASE],
    "answer lost": [ACQUIRE, lose_outcome, RELEASE],
    "the node stops": [lambda server: server.gateway.close(), ACQUIRE, RELEASE],
    "the node stops meanwhile": [
        hold,
        ACQUIRE,
        lambda server: server.http_server.pre_shutdown(),
        RELEASE,
        let_go,
    ],
    "the node aborts": [hold, ACQUIRE, lambda server: server.gateway.abort()],
    "idle and the node stops": [ACQUIRE, lambda server: server.http_server.pre_shutdown(), RELEASE],
    "a bug": [lambda server: setattr(server.gateway.submissions, "_next", None), ACQUIRE],
}


@pytest.mark.parametrize("steps", SCENARIOS.values(), ids=SCENARIOS.keys())
@in_loop
async def test_well_formed_requests(steps: list[Step]) -> None:
    await compare_paths(steps)


@in_loop
async def test_scenario_reaches_the_log() -> None:
    record = await compare_paths([ACQUIRE])
    assert record.responses.startswith(b"HTTP/1.1 200 ")
    assert len(record.entries) == 1


@pytest.mark.parametrize(
    ("line", "body"),
    [
        (line, body)
        for line, body, _ in CASES
        if line.startswith("POST /v1/locks/") and line.endswith(("/acquire", "/release"))
    ],
)
@in_loop
async def test_bad_input(line: str, body: Any) -> None:
    target = line.removeprefix("POST ")
    record = await compare_paths([post(target=target, body=body), ACQUIRE])
    assert record.responses.startswith(b"HTTP/1.1 400 ")
    assert record.handled >= 1


@pytest.mark.parametrize("data", UNUSUAL.values(), ids=UNUSUAL.keys())
@in_loop
async def test_odd_requests(data: bytes) -> None:
    await compare_paths([data])
    await compare_paths([data, ACQUIRE])
    await compare_paths([data + ACQUIRE])
    await compare_paths([ACQUIRE, data, RELEASE])
    await compare_paths([ACQUIRE + data + RELEASE])


@pytest.mark.slow
@pytest.mark.parametrize("body_wait", [0.0, 60.0])
@pytest.mark.parametrize("name", ["a", "b%2F1", "%FF"])
@in_loop
async def test_a_request_split_at_every_byte(
    monkeypatch: pytest.MonkeyPatch, name: str, body_wait: float
) -> None:
    monkeypatch.setattr("raftcoord.server.connections.reading.BODY_WAIT", body_wait)
    request = post(target=f"/v1/locks/{name}/acquire")
    for one, two in splits(request + STATUS):
        await compare_paths([one, two, ACQUIRE])


@pytest.mark.parametrize("body_wait", [0.0, 60.0])
@in_loop
async def test_one_byte_after_the_other(monkeypatch: pytest.MonkeyPatch, body_wait: float) -> None:
    monkeypatch.setattr("raftcoord.server.connections.reading.BODY_WAIT", body_wait)
    data = ACQUIRE + SESSION + RELEASE + STATUS + ACQUIRE
    record = await compare_paths([data[at : at + 1] for at in range(len(data))])
    assert record.responses.count(b"HTTP/1.1 200 OK") == 5
    await compare_paths(
        [
            ACQUIRE,
            *(UNUSUAL["chunks"][at : at + 1] for at in range(len(UNUSUAL["chunks"]))),
            RELEASE,
        ]
    )


@pytest.mark.slow
@in_loop
async def test_truncated_requests() -> None:
    whole = (ACQUIRE, SESSION, UNUSUAL["chunks"], UNUSUAL["a request in a body"])
    for one in sorted({one for data in whole for one, _ in splits(data)}):
        await compare_paths([ACQUIRE, one])
        await compare_paths([one])


@pytest.mark.parametrize("cut", [b"X: ", b"X: 1\r\n", b"X", b""])
@in_loop
async def test_a_request_embedded_in_another(cut: bytes) -> None:
    begun = b"GET /livez HTTP/1.1\r\nHost: 127.0.0.1\r\n" + cut
    await compare_paths([begun, ACQUIRE, ACQUIRE])
    for length in (1, len(ACQUIRE) - 1, len(ACQUIRE), len(ACQUIRE) + 1, 3 * len(ACQUIRE)):
        head = post(target="/v1/sessions", body=b"", length=b"Content-Length: %d" % length)
        await compare_paths([head, ACQUIRE, ACQUIRE, ACQUIRE])


NAMES = st.sampled_from(["a", "b", "held", "a%2Fb", "%FF", ".", "n" * 257])
BODIES = st.sampled_from(
    [
        ACQUIRE_BODY,
        b'{"owner":"v","ttl":30}',
        b'{"owner":"w","ttl":30,"wait":5}',
        b'{"owner":"w","session":1}',
        b'{"owner":"w","token":2}',
        b'{"owner":"w","token":3}',
        b'{"owner":"w"}',
        b"{",
        b"",
    ]
)
MORE_LINES = st.lists(
    st.sampled_from(
        [
            b"Host: 127.0.0.1",
            b"host: localhost:8080",
            b"Content-Type: application/json",
            b"ACCEPT: */*",
            b"Accept: application/msgpack",
            b"Accept-Encoding: gzip, deflate",
            b"User-Agent: a/1.0 (b)",
            b"Connection: keep-alive",
            b"Connection: close",
            b"X-Any: thing",
            b"Expect: 100-continue",
            b"Origin: http://127.0.0.1",
            b"User-Agent: a\n",
        ]
    ),
    max_size=5,
    unique=True,
)


@st.composite
def requests(draw: st.DrawFn) -> bytes:
    kind = draw(st.sampled_from(["acquire", "acquire", "release", "refresh", "odd", "other"]))
    if kind == "odd":
        return draw(st.sampled_from(sorted(UNUSUAL.values())))
    if kind == "other":
        return draw(st.sampled_from([STATUS, SESSION, b"\r\n", b"POST /v1/locks/"]))
    body = draw(BODIES)
    lines = [*draw(MORE_LINES), b"Content-Length: %d" % len(body)]
    if draw(st.booleans()):
        lines.append(b"Host: 127.0.0.1")
    return post(
        target=f"/v1/locks/{draw(NAMES)}/{kind}",
        body=body,
        lines=draw(st.permutations(lines)),
        length=b"",
    )


@st.composite
def scenarios(draw: st.DrawFn) -> list[Step]:
    """Draw several requests as one byte stream, cut into chunks with server events in between."""
    stream = b"".join(draw(st.lists(requests(), min_size=1, max_size=6)))
    ends = draw(st.lists(st.integers(0, len(stream)), max_size=6).map(sorted))
    starts = [0, *ends]
    pieces: list[Step] = [
        stream[start:end] for start, end in zip(starts, [*ends, len(stream)], strict=True)
    ]
    events: list[Step] = [hold, let_go, release("other", 1)]
    for event in draw(st.lists(st.sampled_from(events), max_size=3)):
        pieces.insert(draw(st.integers(0, len(pieces))), event)
    pieces = [piece for piece in pieces if piece != b""]
    if draw(st.booleans()):
        return pieces
    # The first chunks arrive in the same event loop iteration.
    first = [piece for piece in pieces[:3] if isinstance(piece, bytes)]
    return [tuple(first), *pieces[len(first) :]] if first == pieces[: len(first)] else pieces


@settings(max_examples=200, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(scenarios())
def test_random_requests_in_random_chunks(steps: list[Step]) -> None:
    in_loop(compare_paths)(steps)
