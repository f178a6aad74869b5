"""A user of etcd's protocol whose lease and watches must outlast restarts of the nodes."""

import http.client
import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from cluster.harness.waiting import PATIENCE, wait_for
from tests.cluster.load import ask

KEY = b64encode(b"service/a").decode()
TTL = 3600


class EtcdClient:
    """The holder of a lease, which rewrites one key under it.

    Args:
        port: HTTP port of the first of three nodes.
    """

    def __init__(self, port: int) -> None:
        self._ports = {number: port + number - 1 for number in (1, 2, 3)}
        self._lease = self._call(1, "lease/grant", TTL=TTL)["ID"]
        self._values: list[bytes] = []
        self._first_revision = self._put(1)

    @contextmanager
    def continues_despite_restart(self, number: int) -> Iterator[None]:
        """Check the lease and the key's history at a node that the block restarts.

        A watch at the next node stays open meanwhile.
        """
        with self._watch(number % 3 + 1) as values:
            yield
            # A node subtracts its own lag, which can exceed a second on a busy machine.
            wait_for(lambda: self._renew(number) == TTL, "a renewal for the whole TTL")
            assert self._call(number, "lease/timetolive", ID=self._lease, keys=True)["keys"] == [
                KEY
            ]
            self._put(number)
            self._expect_history(values)
        with self._watch(number) as values:
            self._expect_history(values)

    def revoke(self) -> None:
        """Revoke the lease, and check that the key ends with it."""
        self._call(1, "lease/revoke", ID=self._lease)
        assert "kvs" not in self._call(2, "kv/range", key=KEY)

    def _call(self, number: int, path: str, **request: Any) -> Any:
        return ask(self._ports[number], "POST", f"/v3/{path}", request)

    def _renew(self, number: int) -> int:
        """Renew the lease, and return the seconds that it has left."""
        left = int(self._call(number, "lease/keepalive", ID=self._lease)["result"]["TTL"])
        assert TTL - PATIENCE < left <= TTL, left
        return left

    def _put(self, number: int) -> str:
        """Write a new value, and return its revision."""
        self._values.append(b"value %d" % len(self._values))
        value = b64encode(self._values[-1]).decode()
        reply = self._call(number, "kv/put", key=KEY, value=value, lease=self._lease)
        return reply["header"]["revision"]

    def _expect_history(self, values: Iterator[bytes]) -> None:
        seen = [next(values)]
        while seen[-1] != self._values[-1]:
            seen.append(next(values))
        assert list(dict.fromkeys(seen)) == self._values  # a retried put may be executed twice

    @contextmanager
    def _watch(self, number: int) -> Iterator[Iterator[bytes]]:
        """Provide all values of the key, from the first one on."""
        create = {"key": KEY, "start_revision": self._first_revision}
        connection = http.client.HTTPConnection("127.0.0.1", self._ports[number], timeout=PATIENCE)
        with closing(connection):
            connection.request("POST", "/v3/watch", json.dumps({"create_request": create}))
            yield (
                b64decode(event["kv"]["value"])
                for line in connection.getresponse()
                for event in json.loads(line)["result"].get("events", ())
            )
