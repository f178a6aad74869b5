"""The tests that etcd3gw and tooz ship."""

from __future__ import annotations

import pytest

from tests.contrib.etcd.nodes import EtcdNodes
from tests.contrib.etcd.packages import Packages

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
MAIN = """
import futurist._thread, pytest
# Each stop of a tooz coordinator waits for its idle thread, which by default polls once a second.
futurist._thread.ThreadWorker.MAX_IDLE_FOR = 0.02
raise SystemExit(pytest.main())
"""
PYTEST = ("-c", MAIN, "-q", "-rsf", "-p", "no:cacheprovider", "--pyargs")


def test_the_tests_of_etcd3gw_pass(openstack: Packages, nodes: EtcdNodes) -> None:
    output = openstack.run(
        *PYTEST,
        "etcd3gw.tests.test_etcd3gw",
        TOOZ_TEST_HTTP_URL=f"http://{nodes.addresses['n1']}",
        TOOZ_TEST_ETCD_PORT=str(nodes.port),
    )
    print(output)
    assert "23 passed" in output  # they skip if the node does not respond


def test_the_tests_of_tooz_pass(openstack: Packages, nodes: EtcdNodes) -> None:
    output = openstack.run(
        *PYTEST,
        *("tooz.tests.test_coordination", "tooz.tests.test_partitioner"),
        *("-k", "not bad_host"),  # it would connect to a port that is not ours
        TOOZ_TEST_URL=f"etcd3+http://{nodes.addresses['n1']}",
    )
    print(output)
    assert "80 passed" in output  # tests of features that the driver lacks are skipped
