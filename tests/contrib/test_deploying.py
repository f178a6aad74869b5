"""A Django shop with a pool, while its workers are deployed and its database restarts."""

from pathlib import Path

from tests.contrib import deploying


def test_books_balance_through_a_deployment_and_a_database_restart(tmp_path: Path) -> None:
    counts = deploying.run(tmp_path, runs=160, deployments=1, backlog=40)
    assert (counts["shipped"], counts["cancelled"]) == (128, 32)
    assert counts["stops that met a call"]
    assert counts["calls that the restart failed"]
