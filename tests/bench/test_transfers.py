"""The benchmark of a transfer's key, with tiny sizes."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from bench import transfers
from tests.contrib.harness import servers


@pytest.mark.slow
def test_each_case_is_measured_in_each_round() -> None:
    servers.programs()
    with TemporaryDirectory() as data:
        Path(data).chmod(0o711)  # unlike `tmp_path`, PostgreSQL's user can enter it
        samples = transfers.measure(Path(data), rounds=2, transfers=5, anywhere=True)
    for case in transfers.CASES:
        assert [each.value > 0 for each in samples[case]] == [True, True]
