"""Mutations of the journal and snapshots."""

from chaos.mutation.focus import DISKS, FLIPS, KILLS, MEMBERS, POWER, SNAPSHOTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

MUTATIONS = (
    Mutation(
        "sync-skipped",
        "journal",
        "The journal writes but never syncs.",
        (
            Edit(
                "consensus.storage.writer:_write",
                "    file.write_durable(batch.offset, data)",
                "    file.seek(batch.offset)\n        file.write(data)",
            ),
        ),
        focus=POWER,
    ),
    Mutation(
        "failed-sync-ignored",
        "journal",
        "A member continues after a failed sync.",
        (
            Edit(
                "consensus.storage.writer:JournalWriter.job_done",
                "if error is not None:\n        raise error",
                "pass",
            ),
        ),
        focus=DISKS,
        within=10,
    ),
    Mutation(
        "record-checksum-not-checked",
        "journal",
        "A journal record with a wrong checksum is accepted.",
        (
            Edit(
                "consensus.storage.records:decode",
                "if crc32(payload, crc32(BOUND.pack(offset, length, kind), start)) != crc:",
                "if False:",
            ),
        ),
        within=20,
        focus=FLIPS,
    ),
    Mutation(
        "boot-not-counted",
        "journal",
        "A restart does not increment the boot counter, so request ids repeat.",
        (
            Edit(
                "consensus.storage.journal:Journal._restart",
                "records.number(contents.boot + 1)",
                "records.number(contents.boot)",
            ),
            Edit("consensus.storage.journal:Journal._restart", "contents.boot += 1", "pass"),
        ),
        focus=KILLS,
    ),
    Mutation(
        "log-behind-a-snapshot-lost-at-the-start",
        "journal",
        "A member that starts from a snapshot drops the entries after it.",
        (
            Edit(
                "consensus.storage.journal:Journal._restart",
                "if marker is not None and not contents.holds(marker.index, marker.term):",
                "if marker is not None:\n        contents.commit = marker.index",
            ),
        ),
        focus=SNAPSHOTS,
    ),
    Mutation(
        "suffix-lost-at-a-snapshot",
        "snapshots",
        "A follower drops acknowledged but uncommitted entries when it takes a snapshot.",
        (
            Edit(
                "consensus.raft.snapshotter:Snapshotter.maintain",
                "        self._marked = None\n",
                "        self._marked = None\n"
                "        if core.role != LEADER:\n"
                "            core.truncate_log(core.commit + 1)\n"
                "            self._proposals.log_truncated(core.commit + 1)\n",
            ),
        ),
        focus=SNAPSHOTS,
    ),
    Mutation(
        "snapshot-claims-too-much",
        "snapshots",
        "A snapshot's index is one too high.",
        (
            Edit(
                "consensus.raft.snapshotter:Snapshotter.take_snapshot",
                "        index=core.applied,",
                "        index=min(core.applied + 1, core.last().index),",
            ),
        ),
        within=10,
        focus=SNAPSHOTS,
    ),
    Mutation(
        "snapshot-without-its-configuration",
        "snapshots",
        "A member installs a snapshot but keeps its old configuration.",
        (
            Edit(
                "consensus.raft.snapshotter:Snapshotter._install",
                "    core.restore_history(marker.index, meta.configuration, keep=keep)\n",
                "",
            ),
        ),
        within=30,
        focus={**MEMBERS, "faults": {**MEMBERS["faults"], "snapshot": 6, "kill_for_long": 3}},
        base="five",
    ),
    Mutation(
        "snapshot-without-its-state",
        "snapshots",
        "A member installs a snapshot but keeps its old state.",
        (
            Edit(
                "consensus.raft.snapshotter:Snapshotter._install",
                "chain(self._old_state or (), core.machine.become(prepared))",
                "self._old_state",
            ),
        ),
        within=10,
        focus=SNAPSHOTS,
    ),
    Mutation(
        "snapshot-not-synced",
        "snapshots",
        "A snapshot is marked in the journal before the file is durable.",
        (
            Edit("consensus.storage.snapshots:Snapshots.write", "        file.sync()\n", ""),
            Edit("consensus.storage.snapshots:Snapshots.finish", "    incoming.file.sync()\n", ""),
        ),
        within=20,
        focus=SNAPSHOTS,
    ),
    Mutation(
        "snapshot-rename-not-synced",
        "snapshots",
        "A snapshot is marked in the journal before its name is durable.",
        (
            Edit(
                "consensus.storage.snapshots:Snapshots._publish",
                "    self._disk.sync_dir(self._folder)\n",
                "",
            ),
        ),
        within=20,
        focus=SNAPSHOTS,
    ),
    Mutation(
        "snapshot-checksums-not-checked",
        "snapshots",
        "A corrupted snapshot is accepted.",
        (
            Edit(
                "consensus.storage.snapshot_file:Reader._piece",
                "if _piece_crc(at, data) != crc:",
                "if False:",
            ),
            Edit(
                "consensus.storage.snapshot_file:Reader.chunks",
                "if (second, size, crc) != (count, self.offset, crc_before):",
                "if False:",
            ),
            Edit(
                "consensus.storage.snapshots:_verified",
                "if (reader.offset, reader.crc) != (marker.size, marker.crc):",
                "if False:",
            ),
            Edit(
                "machine.store.snapshot:_frames",
                "if crc32(body) != int.from_bytes(buffer[start + 4 : start + 8]):",
                "if False:",
            ),
        ),
        within=30,
        focus=FLIPS,
    ),
)
