"""In virtual time, an overloaded leader queues and rejects a crowd, and holders keep leases."""

import pytest

from chaos.simulation.overload.run import LOADS
from chaos.simulation.profiles import PROFILES
from chaos.simulation.simulate import simulate


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, len(LOADS) + 1))
def test_holders_keep_short_leases_during_overload(seed: int) -> None:
    outcome = simulate(seed, PROFILES["overload"])
    assert outcome.broken is None
    assert outcome.counts["refused"]
