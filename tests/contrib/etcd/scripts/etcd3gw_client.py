"""Watch and write the keys below /app/ with a credential that allows no others.

Arguments: the node's port, the CA file and the credential.
"""

import sys

import etcd3gw
import pytest
from etcd3gw.exceptions import Etcd3Exception


def main(port: str, ca: str, credential: str) -> None:
    client = etcd3gw.client("127.0.0.1", int(port), protocol="https", ca_cert=ca)
    client.session.headers["Authorization"] = credential
    events, cancel = client.watch_prefix("/app/")
    client.put("/app/colour", "blue", client.lease(60))
    assert next(events)["kv"]["value"] == b"blue"
    cancel()
    with pytest.raises(Etcd3Exception, match="Forbidden"):
        client.put("/other", "red")


if __name__ == "__main__":
    main(*sys.argv[1:])
