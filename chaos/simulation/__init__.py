"""Deterministic simulation of whole clusters, in the style of FoundationDB.

The unmodified server runs on a virtual clock, network and disk. One seed determines the whole run.

- `simulate`: runs one seed; start reading here.
- `profiles`, `schedule`: the parameters of a run, its fault schedule and the nemesis.
- `swarm`: the profile that each seed draws by default.
- `situations`: the rare situations that runs are counted by.
- `lasting_faults`: the phase in which a majority must make progress while faults last.
- `idle_period`: the phase in which a dead holder's lease must end although leaders change.
- `observer`, `violation`, `outcome`: the events and the result of a run.
- `runtime`: virtual event loop, network and disk.
- `cluster`: the simulated nodes.
- `clients`: the simulated clients that run the workloads.
- `programs`: programs that use the Python client, in the profile `client`.
- `overload`: a crowd and holders of short leases, in the profile `overload`.
- `outage`: a backlog and a provider's outage at a full budget, in the profile `outage`.
- `faults`: the faults that the nemesis can inject.
- `judges`: invariant checkers that inspect the nodes during a run.
- `runner`: the `chaos simulate` command, which runs many seeds in parallel.

The load is chosen to reach rare paths:

- Some clients send simultaneous requests, which are batched.
- Saga participants refuse, fail, hang, send `Retry-After`, or respond 202 and vote later; their
  requests arrive twice or late. Sagas have random options, and some are shrunk and then begun
  again. Each request and read is compared with a reference model, and in the end every saga must be
  completely done or undone.
- Some runs with keys have a history so short that watches must resync.
"""
