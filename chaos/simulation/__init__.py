"""Deterministic simulation of whole clusters, in the style of FoundationDB.

The unmodified server runs on a virtual clock, network and disk. One seed determines the whole run.

- `simulate`: runs one seed; start reading here.
- `profiles`, `schedule`: the parameters of a run, its fault schedule and the nemesis.
- `observer`, `violation`, `outcome`: the events and the result of a run.
- `runtime`: virtual event loop, network and disk.
- `cluster`: the simulated nodes.
- `clients`: the simulated clients that run the workloads.
- `faults`: the faults that the nemesis can inject.
- `judges`: invariant checkers that inspect the nodes during a run.
- `runner`: the `chaos simulate` command, which runs many seeds in parallel.
"""
