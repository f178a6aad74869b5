"""The stateful side of Raft. `raft.Raft` holds these components:

- `core`: shared state (term, role, log, configuration), on top of `binding` to PySyncObj.
- `elections`: campaigns and votes.
- `late_start`: abstention of a member whose log is empty although the cluster has run.
- `replication`: appends and commits, with `deferral`, and one `progress` record per follower.
- `reads`: linearizable reads.
- `proposals`: commands from submission to outcome, with `pending`.
- `snapshotter`: snapshots and log compaction, with `snapshot_transfer` and `retention`.
- `handover`: leadership transfer, and when a leader with a sick disk gives up.
- `surveys`: questions about the other members' connections.
- `versions`: which version of raftcoord each member runs.
- `repair`: replacement of damaged files from memory.
- `opening`: the entries with which a leader founds the cluster or raises an old log.
- `identity`: the numbers that tell this cluster from others of the same name.

`interfaces` defines the protocols that the components call.

These are the defects of the unmodified PySyncObj 0.3.17, each with its remedy.
`tests/consensus/guarantees/` has their scenarios.

- Responses carry no term, so stale ones count.
  Here: messages carry the term; responses from other terms are dropped.
- A resent batch truncates acknowledged entries.
  Here: only a conflict truncates; the next index never falls below the match index.
- Messages from an old socket are accepted.
  Here: one connection per peer; a replaced one delivers nothing.
- The commit index advances without a log match during a snapshot transfer.
  Here: it advances only over matched entries; heartbeats during a transfer carry no log position.
- A duplicate snapshot clears acknowledged entries.
  Here: snapshots at or below the commit index are ignored; matching later entries are kept.
- An unloadable snapshot is acknowledged.
  Here: it is verified and synced first.
- A crash between snapshot and compaction loses entries; compaction rewrites in place.
  Here: compaction writes a marker and deletes whole files.
- Term and vote are not synced.
  Here: both are journal records, synced before a vote is sent or counted.
- The commit index survives the loss of the log's tail.
  Here: a log that ends before its commit record is rejected.
- The journal is an unsynced memory map without checksums, with 32-bit offsets and SIGBUS on a full
  disk.
  Here: checksummed records in preallocated files; one sync per batch, off the event loop.
- An exception in apply or a callback stalls the node or applies twice.
  Here: the command is rolled back; callback errors are logged; each entry is applied once.
- Concurrent membership changes are not prevented.
  Here: one complete configuration at a time, after an entry of the leader's term; effective on
  append, reverted on truncation.
- Votes are counted without their senders.
  Here: votes form a set, and must come from the configured incarnation.
- Request ids repeat after a restart.
  Here: ids include the boot number.
- Callers hang after a snapshot or a lost forward.
  Here: every proposal ends as applied, rejected or unknown.
- There is no pre-vote, and removed nodes campaign.
  Here: pre-vote, with the term in rejections; only voters campaign.
- A deposed leader continues for 30 s; reads are not linearizable.
  Here: check-quorum within the longest election timeout; reads confirm leadership.
- Pickles from unauthenticated peers are loaded.
  Here: an authenticated handshake, then validated MessagePack.
- Large entries are split at the wrong length.
  Here: entries are never split; frames are bounded.
- `prevLogIdx` can stay `None` forever.
  Here: the follower's hint is clamped to the leader's log.
- A new node votes at once.
  Here: it is a learner until it is within 1,000 entries of the leader.
- Entries of an unknown code version are skipped.
  Here: the node stops.
- Followers learn of a commit up to a heartbeat late.
  Here: the leader sends it at once if a client is waiting.
- A corrupt snapshot is ignored.
  Here: it is rejected with file and offset.
"""
