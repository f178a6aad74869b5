"""Fault-injection testing of raftcoord, in the style of Jepsen.

Clients run `workloads` and record a `history` while the `nemesis` injects faults. `checkers` verify
the history, and `report` presents the result. `running` does this with real processes and
`simulation` deterministically in virtual time. `explain` shrinks a failing seed, and `mutation`
verifies that deliberate bugs are detected.
"""
