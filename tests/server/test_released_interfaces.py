"""Scripts and configurations for the latest release find every name that they use."""

from pathlib import Path

from tests.released import LATEST, ROOT, output_of, released_build

CHANGED = ["POST /v1/once/{name}/{slot} retention default 86400"]
"""Deliberate changes since the latest release. The changelog has an upgrade step for each."""


def test_released_flags_routes_keys_errors_and_metrics_still_exist() -> None:
    program = Path(__file__).with_name("interfaces.py")
    released, current = (set(output_of(build, program)) for build in (released_build(LATEST), ROOT))
    assert released >= {
        "raftcoord key put --file",
        "key http.etcd_protocol = False",
        "error lock-held 409 1",
        "POST /v3/lease/grant",
        "PUT /v1/keys/{key} ttl",
        "GET /v1/keys query prefix",
        "GET /v1/keys/{key} 200 version",
        "raftcoord_request_seconds histogram",
    }, "the listing is incomplete"
    assert sorted(released - current) == CHANGED
