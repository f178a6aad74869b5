"""The examples of web-sagas.md and of the reference run as one program, given `--callbacks`."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from raftcoord.local.data.folder import held
from raftcoord.local.data.layout import ClusterLayout
from raftcoord.local.data.state import State
from raftcoord.local.errors import ClusterError
from tests.client.harness import InspectedCluster
from tests.cluster.harness import LocalCluster
from tests.project.leftovers import unfinished
from tests.project.reader import examples, run_example
from tests.project.runner import ROOT

GUIDE = "docs/guides/web-sagas.md"
REFERENCE = "docs/reference/sagas.md"


def check_examples(port: int, folder: Path) -> None:
    # tests/contrib runs the example for Sentry, which needs that package.
    code = "\n".join(it for it in examples(GUIDE) + examples(REFERENCE) if "sentry_sdk" not in it)
    output = run_example(code.replace(".cluster/", f"{folder}/"), port, folder=folder)
    assert output == ["abort by car"]
    with closing(sqlite3.connect(folder / "trips.db")) as db:
        booked = [item for (item,) in db.execute("select item from bookings order by item")]
    # The guide's hotel is undone. The reference's examples all commit, one of them with a hotel.
    assert booked == ["bank", "flight", "hotel", "mail", "stock"]
    assert unfinished(f"127.0.0.1:{port}") == []


def test_examples_run_in_memory(cluster: InspectedCluster, tmp_path: Path) -> None:
    (tmp_path / "callback-secret").write_bytes(cluster.enable_callbacks())
    check_examples(cluster.do(lambda server: server.port), tmp_path)


@pytest.mark.slow
def test_examples_run_on_the_local_cluster(tmp_path: Path) -> None:
    with closing(LocalCluster(tmp_path, fake=False)) as local:
        (command,) = re.findall(r"`raftcoord local (up .*?)`", (ROOT / GUIDE).read_text())
        started = local.run(*command.split(), f"--port={local.port}")
        assert str(local.folder / "callback-secret") in started.stdout
        check_examples(local.port, local.folder)


def test_local_callbacks_are_off_until_enabled(tmp_path: Path) -> None:
    places = ClusterLayout(tmp_path)
    with held(places) as folder:
        for flag, enabled in [(False, False), (True, True), (False, True)]:
            folder.prepare(State.fresh(1, 9000), callbacks=flag)
            assert ("[callbacks]" in folder.nodes()[0].config.read_text()) == enabled
        places.settings.write_text("[callbacks]\nallow = []\n")
        with pytest.raises(ClusterError, match="has its own"):
            folder.prepare(folder.known)
        folder.wipe()
    assert not places.callback_secret.exists()
