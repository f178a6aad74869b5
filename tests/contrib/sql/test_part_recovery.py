"""Recovery of prepared parts, on every database that can prepare."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from raftcoord.client import Message, Misused
from raftcoord.contrib.mysql.xa import XaBranch, xid_of
from raftcoord.contrib.postgres import branches
from raftcoord.contrib.sql import Damaged, clean_up, recover, recovery, step, transaction
from raftcoord.contrib.sql.identity import gid_of, prefix_of
from raftcoord.errors import OutcomeLost, OutcomeUnknown
from raftcoord.machine.successor import Successor
from raftcoord.testing import MemoryCluster
from raftcoord.testing.server import InMemoryServer
from tests.contrib.sql.banks import WITHDRAWAL, Bank, PreparedPart, each_preparing, open_account
from tests.contrib.sql.databases import Database

pytestmark = each_preparing

LARGEST_ID = 2**53 - 1


def listed(database: Database, *gids: str) -> list[str]:
    """Return the names by which the server lists these parts."""
    return sorted(gids if database.kind == "postgres" else map(xid_of, gids))


@pytest.mark.usefixtures("patient_connecting")
def test_recovery_finishes_parts_after_an_unknown_outcome(
    bank: Bank, raftcoord_cluster: MemoryCluster
) -> None:
    with raftcoord_cluster.client(retry_timeout=0.3) as hasty:
        with pytest.raises(OutcomeUnknown, match="`recover` finishes the prepared parts"):
            with transaction(hasty, bank.both):
                bank.move(30)
                raftcoord_cluster.do(lambda server: server.node.faults.extend(["overloaded"] * 999))
        assert bank.recover() + bank.recover(bank.other) == ["open", "open"]
        raftcoord_cluster.do(lambda server: server.node.faults.clear())
        raftcoord_cluster.advance(60)
        assert bank.recover_released() + bank.recover(bank.other) == ["rolled back"] * 2
    assert bank.amounts() == [100, 100]


def test_recovery_commits_in_a_database_that_died_after_the_decision(
    bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind = branches.Branch if bank.database.kind == "postgres" else XaBranch
    finish = kind.finish

    async def finish_after_crash(part: Any, decision: str) -> None:
        if part.gid.endswith("east"):
            bank.database.server.kill()
            bank.database.server.start()
        await finish(part, decision)

    monkeypatch.setattr(kind, "finish", finish_after_crash)
    with transaction(bank.client, {"west": bank.west, "east": bank.east}) as done:
        bank.move(30)
    assert (done.left, bank.state(done.id)) == (["east"], "committed")
    with pytest.raises(Misused, match="open a new one"):
        with transaction(bank.client, {"east": bank.east}):
            pass
    assert bank.recover() == ["committed"]
    assert (bank.amounts(), bank.state(done.id)) == ([70, 130], "finished")


def test_recovery_applies_the_decision_of_a_shrunk_transaction(bank: Bank) -> None:
    for vote in "commit", "abort":
        begun = bank.client.tcc({"east": None})
        PreparedPart(bank.database, bank.gid(begun.id)).abandon()
        begun.vote("east", vote=vote)
        begun.acknowledge("east")
        bank.client._core.request("POST", f"/v1/transactions/{begun.id}/forget")
        assert bank.client.transaction_state(begun.id)["shrunk"]
    assert (bank.recover(), bank.amount()) == (["committed", "rolled back"], 100)


def test_recovery_acknowledges_a_part_whose_client_died_after_its_commit(bank: Bank) -> None:
    number, part = bank.decided()
    part.branch.finish("commit")
    assert bank.state(number) == "committed"
    assert (bank.recover(), bank.state(number), bank.amount()) == ([], "finished", 70)


def test_recovery_finishes_only_the_parts_of_its_database_and_cluster(
    bank: Bank, new_database: Callable[..., Database]
) -> None:
    database, neighbour = bank.database, open_account(new_database(bank.database.kind))
    with transaction(bank.client, {"east": neighbour.connect()}):
        pass
    number, part = bank.decided(f"{WITHDRAWAL} where id = 1")
    part.abandon()
    with MemoryCluster() as cluster:
        foreign = PreparedPart(database, gid_of(prefix_of(cluster.client()), number, "east"))
    unknown = PreparedPart(database, bank.gid(9_999))
    left = listed(database, foreign.abandon(), unknown.abandon())
    with database.connect() as program:
        if database.kind == "postgres":
            program.tpc_begin("other-program")
            program.tpc_prepare()
            program.close()
            left.insert(0, "other-program")
        else:
            xid = "x'ff00fe', x'80', 7"  # not UTF-8
            work = "insert into accounts values (2, 0)"
            for each in f"xa start {xid}", work, f"xa end {xid}", f"xa prepare {xid}":
                program.cursor().execute(each)
            left.insert(0, "\\xff\0\\xfe\\x80")
    assert (bank.recover(neighbour), bank.state(number)) == ([], "committed")
    found = [(each.outcome, each.needs_help) for each in recover(bank.client, bank.east)]
    assert found == [("committed", False), ("unknown", True)]
    assert (database.server.prepared(), bank.state(number)) == (left, "finished")
    assert database.do("select amount from accounts") == [(70,)]


def restore(server: InMemoryServer) -> None:
    """Replace the cluster by one that is restored from its backup."""
    successor = Successor()
    successor.restore(server.machine.pack())
    server.machine.restore(successor.found_cluster("memory"))
    server.node.applied = server.machine.applied


def test_a_decision_lost_in_a_restore_needs_an_operator(
    bank: Bank, raftcoord_cluster: MemoryCluster
) -> None:
    bank.decided()[1].abandon()
    with pytest.raises(OutcomeLost), bank.client.transaction(["east"]) as begun:
        lost = PreparedPart(bank.database, bank.gid(begun.id)).abandon()
        raftcoord_cluster.do(restore)
    again = raftcoord_cluster.client()
    assert [part.outcome for part in recover(again, bank.east)] == ["committed", "lost"]
    assert bank.database.server.prepared() == listed(bank.database, lost)
    assert recover(again, bank.east)[0].needs_help


def test_a_part_that_was_rolled_back_by_hand_is_damaged(
    bank: Bank, new_database: Callable[..., Database]
) -> None:
    number, part = bank.decided()
    if bank.database.kind == "postgres":
        bank.database.do(f"rollback prepared '{part.gid}'")
    else:  # on MariaDB, only the part's own session can
        part.connection.cursor().execute("xa rollback %s", [xid_of(part.gid)])
    if bank.database.kind != "mariadb":
        with pytest.raises(Damaged, match="neither prepared nor committed"):
            part.branch.finish("commit")
    (found,) = recover(bank.client, bank.east)
    assert (found.outcome, found.needs_help, bank.state(number)) == ("damaged", True, "committed")
    neighbour = new_database(bank.database.kind)
    with transaction(bank.client, {"east": neighbour.connect()}):
        pass
    assert bank.recover(neighbour) == []


def test_a_former_clusters_part_is_reported_and_never_decided(
    bank: Bank, raftcoord_cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The database outlives its cluster, which is replaced by a new one of the same name."""

    def prepare(prefix: str) -> str:
        return PreparedPart(bank.database, gid_of(prefix, begun.id, "db")).abandon()

    client, former = bank.client, prefix_of(bank.client)
    client._core.request("DELETE", "/v1/rings/raftcoord%2Fidentity")  # a new cluster lacks it
    with client.transaction(["db"]) as begun:
        old = prepare(former)
        with raftcoord_cluster.client() as new_client:
            new = prepare(prefix_of(new_client))
        begun.vote("db")
    other = prepare(former.replace("-", "-2-"))
    assert recover(client, bank.east) == [(new, begun.id, "db", "committed")]
    monkeypatch.setattr(recovery, "ORPHAN_AGE", timedelta(0))
    assert recover(client, bank.east) == [(old, begun.id, "db", "unknown")]
    assert bank.database.server.prepared() == listed(bank.database, old, other)


def test_the_largest_id_and_long_names_fit(bank: Bank) -> None:
    for uid in ("former", "current"):
        with step(bank.east, Message("test", LARGEST_ID, "stock", uid=uid)) as done:
            assert done.do
    longest = 94 if bank.database.kind == "postgres" else 256
    prefix = f"raftcoord:{'c' * 64}-{'0' * 12}:"
    PreparedPart(bank.database, gid_of(prefix, LARGEST_ID, "p" * longest)).branch.finish("commit")
    # The default collations of MySQL equate these names, and an xid is too short for them.
    names = [f"{'倉' * ((longest - 12) // 3)}:%s{end}" for end in ("e", "E", "é", "e ")]
    gids = [PreparedPart(bank.database, bank.gid(LARGEST_ID, name)).abandon() for name in names]
    expected = [(gid, LARGEST_ID, name, "unknown") for gid, name in zip(gids, names, strict=True)]
    assert recover(bank.client, bank.east) == expected


@pytest.mark.parametrize("prefix", ["", "shop/"])
def test_only_old_markers_of_finished_transactions_are_deleted(
    bank: Bank, monkeypatch: pytest.MonkeyPatch, prefix: str
) -> None:
    def markers() -> int:
        recover(bank.client, bank.east, prefix=prefix)
        table = bank.database.table("branches")
        return bank.database.do(f"select count(*) from {table} where gid like '%:east'")[0][0]

    with transaction(bank.client, {"east": bank.east}, prefix=prefix):
        pass
    PreparedPart(bank.database, "raftcoord:another-0:1:east").branch.finish("commit")
    prepared = PreparedPart(bank.database, bank.gid(9_999))  # its marker is locked
    assert markers() == 2
    monkeypatch.setattr(clean_up, "MARKER_RETENTION", timedelta(0))
    assert markers() == 1
    prepared.branch.finish("commit")
