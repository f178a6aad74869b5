"""The program and the check of docs/guides/outbox.md. test_guides.py runs them on real nodes."""

from pathlib import Path

from raftcoord.testing import MemoryCluster
from tests.project.reader import Reader, code_blocks


def test_guide_empties_its_outbox(tmp_path: Path, raftcoord_cluster: MemoryCluster) -> None:
    raftcoord_cluster.enable_callbacks()
    reader = Reader(tmp_path, int(raftcoord_cluster.address.rpartition(":")[2]))
    blocks = code_blocks("guides/outbox.md")
    assert [language for language, _ in blocks] == ["python", "text", "sh", "json"]
    for block in blocks:
        reader.follow(*block)
