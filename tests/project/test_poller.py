"""A short run of `tests.project.poller`."""

import pytest

from tests.project.poller import POLLED_TWICE, run_chaos

pytestmark = pytest.mark.slow

SHORT_RUN = "--seed", "1", "--seconds", "18", "--faults", "freeze-holder"


def test_poller_passes_chaos() -> None:
    status, output = run_chaos(*SHORT_RUN, is_fenced=True)
    assert status == 0, output


@pytest.mark.before_release
def test_check_fails_without_the_fence() -> None:
    """`test_sharded_worker.py` also shows that the fault exposes a member without a fence."""
    status, output = run_chaos(*SHORT_RUN, is_fenced=False)
    assert status == 1, output
    assert POLLED_TWICE.search(output), output
