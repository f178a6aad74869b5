"""A put of the native API that keeps the lifetime of a key."""

from typing import Any

import pytest

from raftcoord.errors import Malformed, UnknownKey
from tests.client.harness import InspectedCluster


def test_a_put_can_keep_the_session_and_the_deadline() -> None:
    with InspectedCluster() as cluster, cluster.client() as client:
        request = client._core.request

        def put(**fields: Any) -> None:
            operation = {"op": "put", "key": "a", **fields}
            request("POST", "/v1/keys:commit", {"operations": [operation]})

        with pytest.raises(UnknownKey):
            put(value=0, keep_lifetime=True)
        session = request("POST", "/v1/sessions", {"ttl": 60}).value["id"]
        put(value=1, session=session, ttl=30)
        cluster.advance(10)
        put(value=2, keep_lifetime=True)
        entry = request("GET", "/v1/keys/a").value
        assert (entry["value"], entry["session"], entry["expires_in"]) == (2, session, 20)
        with pytest.raises(Malformed):
            put(value=3, keep_lifetime=True, ttl=5)
