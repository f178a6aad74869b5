"""Log replication: applies `rules.replication` to the core's state.

The leader sends entries before its own sync, but counts its copy only after it. A follower
acknowledges entries only after syncing them. Appends are pipelined, and a response
never retracts an earlier acknowledgement.
"""

import logging
from collections.abc import Iterable
from itertools import takewhile
from operator import attrgetter, itemgetter

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import LEADER, LOST, REGULAR, Core
from raftcoord.consensus.raft.deferral import DeferredAppends
from raftcoord.consensus.raft.elections import Elections
from raftcoord.consensus.raft.progress import (
    DEFERRABLE,
    DEFERRED,
    PROBE,
    PROMPT,
    REPLICATE,
    Progress,
)
from raftcoord.consensus.raft.reads import ReadRounds
from raftcoord.consensus.rules import replication
from raftcoord.consensus.rules.digests import Digests
from raftcoord.consensus.rules.elections import is_quorum
from raftcoord.consensus.transport.peers import PeerNode, peer_node

_log = logging.getLogger("raftcoord.consensus")

_is_full = attrgetter("full")
_is_crowded = attrgetter("crowded")
_match_index = attrgetter("match_index")
_command = itemgetter(1)


class Replication:
    """Appends, acknowledgements and commits, on both leader and follower."""

    def __init__(self, core: Core, elections: Elections) -> None:
        self._core = core
        self._elections = elections
        self.ready_term = -1
        """Last term in which this node caught up with the leader's commit index."""
        self.reads = ReadRounds()
        self.digests = Digests()
        self._matched = (0, 0, "")
        self.freeing_index = 0
        """Index of this leader's last entry that followers must take even with full disks."""
        self._heard_commit = 0
        self._next_echo_at = 0.0
        self._round = 0
        self._recount = True
        self.deferred_appends = DeferredAppends(core)

    def become_leader(self) -> None:
        """Enter the leader role (§5.3)."""
        core = self._core
        _, index, leader = self._matched
        if (predecessor := core.followers.get(leader)) is not None:
            predecessor.known_index = max(predecessor.known_index, index)
        self._recount = True
        self.deferred_appends = DeferredAppends(core)
        core.start_leading()

    def synced(self) -> None:
        """Handle a completed journal sync: recount copies or votes, and send held messages."""
        core = self._core
        # The leader's copy alone commits nothing, unless the leader is the only voter.
        if core.role == LEADER:
            matches = map(_match_index, core.followers.values())
            if max(matches, default=0) > core.commit or len(core.voters) == 1:
                self._recount = True
        else:
            self._elections.synced()
        core.send_held()

    # Leader.

    def advance_commit(self) -> None:
        """Commit the entries that a majority of voters has synced (§5.3, §5.4.2)."""
        if not self._recount:
            return
        core = self._core
        self._recount = False
        if core.commit == core.log.last_index:
            return
        durable = {name: follower.match_index for name, follower in core.followers.items()}
        if core.is_voter():
            durable[core.me] = core.log.synced_index
        commit = replication.committed_index(
            match=durable,
            voters=core.voters,
            commit=core.commit,
            term=core.term,
            term_at=core.term_at,
        )
        if commit == core.commit:
            return
        holders = [name for name, index in durable.items() if index >= commit]
        assert is_quorum(holders, core.voters), "a commit needs a majority's copies (§5.3)"
        assert core.term_at(commit) == core.term, "only the leader's own term commits (§5.4.2)"
        core.set_commit(commit)
        self.deferred_appends.committed()
        for follower in core.followers.values():
            if follower.pace == PROMPT and follower.awaited_index <= commit:
                # A follower that lags gets the commit index with its next append.
                if follower.awaited_index or commit < follower.next_index:
                    self.push_commit(follower.node, commit)
                follower.awaited_index = 0

    def await_commit(self, member: str, index: int) -> None:
        """Send a follower the entry that it forwarded, and then its commit, without delay.

        A client waits there, and should not wait for the next heartbeat.
        """
        if (follower := self._core.followers.get(member)) is not None:
            follower.awaited_index = index
            follower.pace = PROMPT

    def has_space(self) -> bool:
        """Return whether this node and a majority of voters have disk space."""
        core = self._core
        if not any(map(_is_full, core.followers.values())):
            return not core.log.full
        full = {name for name, follower in core.followers.items() if follower.full}
        return not core.log.full and is_quorum(core.voters - full, core.voters)

    def is_crowded(self) -> bool:
        """Return whether new work must wait for a snapshot of this leader or of a majority."""
        core = self._core
        if core.crowding:
            return True
        if not any(map(_is_crowded, core.followers.values())):
            return False
        crowded = [name for name, follower in core.followers.items() if follower.crowded]
        responding = {core.me, *self.responding_peers()}
        return not is_quorum(responding.difference(crowded), core.voters)

    def is_left_behind(self) -> bool:
        """Return whether the others commit entries that this follower's disk cannot take."""
        core = self._core
        if core.journal_hang:
            return self._heard_commit > core.log.synced_index
        lacks_file = core.bulk_hang > 0 or core.log.full
        return lacks_file and self._heard_commit > core.log.last_index

    def push_commit(self, node: PeerNode, index: int) -> None:
        """Send the commit index to a follower, unless it knows that `index` is committed."""
        core = self._core
        follower = core.followers.get(node.id)
        if follower is not None and follower.sent_commit < index and node in core.linked:
            follower.sent_commit = core.commit
            core.send(node, msg.Committed(term=core.term, commit=core.commit))

    def hears_quorum(self) -> bool:
        """Return whether a majority has responded within `election_max`."""
        core = self._core
        heard = [name for name, follower in core.followers.items() if self._hears(follower)]
        return is_quorum([*heard, core.me], core.voters)

    def responding_peers(self) -> list[str]:
        """Return the peers that respond to this leader, except those whose disks hang."""
        followers = self._core.followers.items()
        return [name for name, it in followers if self._hears(it) and not it.hangs]

    def _hears(self, follower: Progress) -> bool:
        return follower.heard_at > self._core.now() - self._core.settings.election_max

    def send_appends(self, *, beat: bool) -> None:
        """Send each follower its missing entries, as far as its window allows.

        A pending read forces a message to every follower. If all followers get an append, the next
        heartbeat is postponed: appends also assert leadership and carry the commit index (§5.2).

        Args:
            beat: whether a heartbeat is due.
        """
        core = self._core
        # A new leader knows the true commit index only once its no-op has committed (§8).
        reads = self.reads.fresh and core.noop_index is not None and core.commit >= core.noop_index
        broadcast = False
        if beat or reads:
            broadcast = True
            # Only the echo of a round that began after a read arrived can confirm that read.
            self._round += 1
            if reads:
                self.reads.begin(self._round, core.commit)
                self._serve_reads()
        last = core.log.last_index
        deferred = self.deferred_appends
        if core.now() >= deferred.until and deferred.is_active():
            deferred.end_period()
        if not broadcast and not self.has_unsent(last):
            return
        peers, sent = core.peers(), 0
        for node in peers:
            follower = core.followers[node.id]
            if broadcast or follower.pace != DEFERRED:
                sent += self._replicate_to(follower, last, beat=beat, broadcast=broadcast)
        if beat or sent == len(peers):
            core.next_heartbeat_at = core.now() + core.settings.heartbeat

    def has_news(self) -> bool:
        """Return whether a connected follower lacks entries, or has not been sent their commit."""
        core = self._core
        followers = (core.followers[node.id] for node in core.peers())
        last = core.log.last_index
        return any(it.match_index < last or it.sent_commit < core.commit for it in followers)

    def has_unsent(self, last: int) -> bool:
        """Return whether a follower that is not deferred was not sent all entries up to `last`."""
        for follower in self._core.followers.values():
            if follower.next_index <= last and follower.pace != DEFERRED:
                return True
        return False

    def _replicate_to(self, follower: Progress, last: int, *, beat: bool, broadcast: bool) -> bool:
        """Return whether an append was sent. With `broadcast`, send even without new entries."""
        core = self._core
        next_index = follower.next_index
        if next_index <= core.log.first_index:
            if broadcast:
                self._send_heartbeat(follower)
            core.hooks.send_snapshot(follower.node)
            return False
        # A follower with a full disk is retried once per heartbeat.
        if next_index <= last and (beat or not follower.full):
            window = 1 if follower.full or follower.state == PROBE else core.settings.window
            self._send_entries(follower, last, window)
        if follower.next_index > next_index:
            return True
        if broadcast:
            self._send_append(follower, [])
        return broadcast

    def _send_entries(self, follower: Progress, last: int, window: int) -> None:
        core = self._core
        while (
            follower.next_index <= last
            and follower.in_flight < window
            and core.net.has_capacity(follower.node)
        ):
            start = follower.next_index - core.log.first_index
            batch: list[tuple[int, bytes]] = []
            size = 0
            for command, _, term in core.entries[start : start + 2048]:
                size += len(command) + 16
                if batch and size > core.settings.batch:
                    break
                batch.append((term, command))
            self._send_append(follower, batch)
            follower.next_index += len(batch)
            follower.in_flight += 1
        follower.check(last)

    def _send_append(self, follower: Progress, entries: list[tuple[int, bytes]]) -> None:
        core = self._core
        previous = core.entry_at(follower.next_index - 1)
        if previous is None:
            self._send_heartbeat(follower)
            return
        assert core.role == LEADER, "only a leader sends entries"
        follower.sent_commit = core.commit
        append = msg.Append(
            term=core.term,
            round=self._round,
            time=core.hooks.leader_time(),
            commit=core.commit,
            prev_index=previous[1],
            prev_term=previous[2],
            entries=entries,
            frees=self.freeing_index > core.commit,
            unheard=not entries and not self._hears(follower),
        )
        core.send(follower.node, append)

    def _send_heartbeat(self, follower: Progress) -> None:
        core = self._core
        time, unheard = core.hooks.leader_time(), not self._hears(follower)
        heartbeat = msg.Heartbeat(term=core.term, round=self._round, time=time, unheard=unheard)
        core.send(follower.node, heartbeat)

    def restart_peer(self, node: PeerNode) -> None:
        """Restart the replication to a peer after it has connected or disconnected."""
        core = self._core
        self.digests.forget(node.id)
        if (follower := core.followers.get(node.id)) is not None:
            follower.restart(core.log.last_index, connected=core.same_incarnation(node))

    def on_append_answer(self, node: PeerNode, m: msg.AppendAnswer) -> None:
        """Update a follower's progress. Drop responses from other terms (§5.1)."""
        core = self._core
        follower = core.followers.get(node.id)
        if m.term != core.term or core.role != LEADER or follower is None:
            return
        # A node with another incarnation has lost the data of the configured member. Its responses
        # must neither keep this leader in office nor count as copies.
        known = core.same_incarnation(node)
        if known:
            follower.heard_at = core.now()
        follower.full = m.full
        follower.crowded = m.crowded
        follower.hangs = m.hangs
        follower.lacks_file = m.lacks_file
        follower.sync_seconds = m.sync_seconds
        follower.echoed_round = max(m.round, follower.echoed_round)
        if self.reads.waiting:
            self._serve_reads()
        if m.digest is not None and self.digests.report(node.id, *m.digest):
            self._compare_digests()
        # Appends may be deferred only while no client waits at the follower, and while it accepts
        # them: deferred probes would prolong the search for the matching entry. A response never
        # defers a follower. `DeferredAppends` does that, if a commit has not needed its copy.
        if not m.idle or not m.ok or follower.awaited_index:
            if follower.pace != PROMPT:
                follower.pace = PROMPT
                self.push_commit(node, core.commit)
        elif follower.pace == PROMPT:
            follower.pace = DEFERRABLE
        # A response without `matched`, as to a heartbeat, says nothing about the log. After a
        # rejection, the follower also rejects every append that was already under way. Those carry
        # a round below `probe_round`, and are ignored, or each would start another probe.
        if m.matched and (m.ok or m.round >= follower.probe_round):
            self._update_indices(follower, m, counts=known and m.counts)

    def _update_indices(self, follower: Progress, m: msg.AppendAnswer, *, counts: bool) -> None:
        """Apply a response about a follower's log. `counts` is whether its copy may count."""
        core = self._core
        if m.ok:
            follower.state = REPLICATE
            if m.carried and follower.in_flight:
                follower.in_flight -= 1
        else:
            follower.state = PROBE
            self._round += 1
            follower.in_flight, follower.probe_round = 0, self._round
            if counts:
                self._check_lost_entries(follower, m.index)
        match, follower.next_index = replication.next_after_response(
            ok=m.ok,
            index=m.index,
            match=follower.match_index,
            next_index=follower.next_index,
            last=core.log.last_index,
        )
        if match + 1 == follower.next_index:
            # A paused follower drops appends, and a snapshot may have replaced them since.
            follower.in_flight = 0
        if not counts:
            match = 0
        if match > follower.match_index:
            self._recount = True
            if match < core.commit:
                follower.catches_up_from, follower.progressed_at = match, core.now()
        follower.match_index = match
        follower.check(core.log.last_index)

    def position(self, node: PeerNode) -> int | None:
        """Return the last index that a follower is known to have had, or None.

        For display only: a silent follower may have lost that entry since.
        """
        follower = self._core.followers[node.id]
        return follower.match_index or min(follower.known_index, self._core.log.last_index) or None

    def _check_lost_entries(self, follower: Progress, missing: int) -> None:
        """Log an error if a follower has reconnected without entries that it had acknowledged.

        Either an old copy of its folder was restored or its disk loses writes. The leader resends
        the entries. Had the follower helped to elect another leader first, entries held only by
        these two nodes would be lost.
        """
        kept, follower.match_at_disconnect = follower.match_at_disconnect, 0
        if missing <= kept:
            _log.error(
                "%s had acknowledged entry %d, and came back without entry %d: is its data an older"
                " copy? That can lose acknowledged writes; start it empty instead, with --join",
                follower.node.id,
                kept,
                missing,
            )

    def _serve_reads(self) -> None:
        core = self._core

        def quorum(ids: list[str]) -> bool:
            return is_quorum(ids, core.voters)

        echoed = {
            name: follower.echoed_round
            for name, follower in core.followers.items()
            if core.vote_counts(follower.node)
        }
        for done, index in self.reads.serve(echoed, quorum, core.me):
            done(index)

    def _compare_digests(self) -> None:
        core = self._core
        for differs, at in list(self.digests.diverged(core.voters)):
            if differs == core.me:
                core.stop_process(f"its state differs from the majority's at entry {at}")
            _log.critical("state of %s differs from the majority's at entry %d", differs, at)
            core.send(peer_node(differs), msg.Diverged(term=core.term, index=at))
            self.digests.forget(differs)

    # Follower.

    def _answer(
        self, number: int, *, ok: bool, index: int = 0, matched: bool = False, carried: bool = False
    ) -> msg.AppendAnswer:
        """Return this node's response in the round `number`."""
        core = self._core
        return msg.AppendAnswer(
            term=core.term,
            round=number,
            ok=ok,
            index=index,
            counts=not core.log.abstains,
            full=core.log.full,
            digest=self.digests.last,
            matched=matched,
            carried=carried,
            idle=core.settings.deferral > 0 and not core.host.has_waiters(),
            crowded=core.crowding is not None,
            sync_seconds=core.sync_seconds,
            hangs=core.journal_hang + core.bulk_hang > 0,
            lacks_file=core.log.is_allocating,
        )

    def _respond(self, node: PeerNode, m: msg.Append, *, ok: bool, index: int) -> None:
        """Respond to an append once the log is durable, and show meanwhile that this node lives."""
        core, carried = self._core, bool(m.entries)
        if core.held and (not carried or core.now() >= self._next_echo_at):
            self._echo(node, m.round)
        if carried or not core.held:
            answer = self._answer(m.round, ok=ok, index=index, matched=True, carried=carried)
            core.send_durable(node, answer)

    def _echo(self, node: PeerNode, number: int) -> None:
        """Confirm the leader's round at once. Otherwise slow disks would make it step down.

        This says only that this node has seen no later term, which needs no sync: the term on its
        disk is never higher than the one in memory.
        """
        core = self._core
        if core.journal_hang < LOST:
            self._next_echo_at = core.now() + core.settings.heartbeat
            core.send(node, self._answer(number, ok=True))

    def _reject_stale_leader(self, node: PeerNode) -> None:
        """Send this node's term once it is durable; the leader keeps sending until then (§5.1)."""
        if not self._core.held:
            self._core.send_durable(node, self._answer(0, ok=False))

    def _note_leader(self, m: msg.Append | msg.Heartbeat) -> None:
        self._elections.is_unheard = m.unheard
        self._core.heard_time = (m.term, m.time, self._elections.leader_heard_at)

    def on_heartbeat(self, node: PeerNode, m: msg.Heartbeat) -> None:
        """Respond without committing: a heartbeat does not prove a log match."""
        if self._elections.accept_leader(node, m.term):
            self._note_leader(m)
            self._echo(node, m.round)
        else:
            self._reject_stale_leader(node)

    def on_append(self, node: PeerNode, m: msg.Append) -> None:
        """Append entries. Truncate only on a conflict, and commit only matched entries (§5.3)."""
        core = self._core
        if not self._elections.accept_leader(node, m.term):
            self._reject_stale_leader(node)
            return
        self._note_leader(m)
        self._heard_commit = m.commit
        fitting = self._fitting_entries(m)
        if fitting == 0 and m.entries:
            # Otherwise a follower that waits for a file would find its leader's commits too slow.
            self._commit_matched(m.term, m.commit)
            if core.log.full:
                # Acknowledge nothing more, but report the end of the log.
                self._respond(node, m, ok=False, index=core.log.last_index + 1)
            else:
                # A file or a snapshot is being written. A later heartbeat brings the entries again.
                self._echo(node, m.round)
            return
        if m.prev_index <= core.commit:
            mine = core.term_at(m.prev_index)
            if mine not in (None, m.prev_term):
                theirs = f"{node.id} has {m.prev_term}"
                core.invariant_failed(
                    f"entry {m.prev_index} is committed in term {mine} and {theirs}"
                )
        plan = replication.plan_append(
            first=core.log.first_index,
            last=core.log.last_index,
            term_at=core.term_at,
            commit=core.commit,
            prev_index=m.prev_index,
            prev_term=m.prev_term,
            entries=[
                (command, index, term)
                for index, (term, command) in enumerate(m.entries[:fitting], m.prev_index + 1)
            ],
        )
        if plan.cut is not None:
            core.truncate_log(plan.cut)
            core.hooks.log_truncated(plan.cut)
        for command, index, term in plan.add:
            core.add_entry(command, index, term)
        if plan.ok:
            assert plan.index <= core.log.last_index, "an acknowledged entry is in the log"
            if self._matched[0] != m.term or plan.index > self._matched[1]:
                self._matched = (m.term, plan.index, node.id)
            self._learn_commit(min(m.commit, plan.index))
            if (self.ready_term != m.term or core.log.abstains) and plan.index >= m.commit:
                self._caught_up(m)
        else:
            self._commit_matched(m.term, m.commit)
        self._respond(node, m, ok=plan.ok, index=plan.index)

    def _fitting_entries(self, m: msg.Append) -> int:
        """Return how many of the entries can be made durable now.

        Entries waiting in memory for a file would block every later vote and response. With a full
        disk, new client commands are rejected, unless they precede one that may free space. The
        node still accepts configurations, entries of earlier terms, and the no-op that a new leader
        needs to serve any request.
        """
        core = self._core
        entries: Iterable[tuple[int, bytes]] = m.entries
        if core.crowding == "paused" or (core.log.full and not m.frees):
            entries = takewhile(lambda it: it[0] < m.term or it[1][:1] != REGULAR, entries)
        return core.log.fitting(map(len, map(_command, entries)))

    def on_committed(self, node: PeerNode, m: msg.Committed) -> None:
        """Advance the commit index without an append."""
        if self._elections.accept_leader(node, m.term):
            self._commit_matched(m.term, m.commit)

    def _commit_matched(self, term: int, commit: int) -> None:
        """Adopt the commit index of the leader of `term`, as far as the logs are known to match."""
        if self._matched[0] == term:
            self._learn_commit(min(commit, self._matched[1]))

    def _learn_commit(self, commit: int) -> None:
        if commit > self._core.commit:
            self._core.set_commit(commit)

    def _caught_up(self, m: msg.Append) -> None:
        core = self._core
        if core.term_at(m.commit) != m.term:
            return
        # The leader has committed in its own term, so its commit index covers every write ever
        # acknowledged, including any that this member has lost.
        if core.log.abstains:
            core.log.heal()
            core.required_sync = core.log.position
        if self.ready_term != m.term:
            self.ready_term = m.term
            core.host.leader_changed()

    def on_diverged(self, node: PeerNode, m: msg.Diverged) -> None:
        """Stop: the state differs from the majority's, so any response could be wrong."""
        core = self._core
        if m.term == core.term and node == core.leader:
            core.stop_process(f"its state differs from the majority's at entry {m.index}")
