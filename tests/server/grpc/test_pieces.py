"""A response that is encoded in pieces equals one that protobuf encodes at once."""

import pytest

from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.grpc.messages import decode, encode, encode_in_pieces
from raftcoord.server.routes.keys.values import YieldMeter
from tests.server.harness import in_loop


@pytest.mark.parametrize("size", [0, 1, 5, 6, 125, 820, 200_000])
@in_loop
async def test_nested_responses_keep_their_content(size):
    keys = [bytes([number]) * size for number in range(20)]
    deletion = {"response_delete_range": {"deleted": 20, "prev_kvs": keys}}
    responses = [
        {"response_range": {"kvs": keys, "more": True, "count": 21}},
        {"response_put": {"prev_kv": b"x"}},
        {"response_txn": {"responses": [deletion, {"response_range": {}}]}},
    ]
    value = {"header": {"revision": 7}, "succeeded": True, "responses": responses}
    pieces = await Pacer().run(encode_in_pieces("TxnResponse", value, YieldMeter()))
    assert decode("TxnResponse", b"".join(pieces)) == value
    assert sum(map(len, pieces)) == len(encode("TxnResponse", value))
    assert max(map(len, pieces)) < 2 << 20
