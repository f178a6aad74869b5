"""Small programs that use the public `AsyncClient`, checked against the client's reference.

The workloads check the nodes' responses. These programs check the results of the client's calls,
after its retries, failovers, renewals and clean-ups.

- `profile`: the run that a seed draws for `--profile client`.
- `run`: the phases of a run; start reading here.
- `user`: a process with one client.
- `program`: the base class, which judges each call's exception and duration.
- `locks`, `keys`, `rings`, `partitions`, `transactions`, `sagas`: the programs and their checks.
- `holdings`: the judge of the programs' grants and waits.
- `executions`: the judge of the sagas' functions and locks.
- `committed`: the cluster's committed state, with which the judges compare.
- `reach`: since when a client has been able to reach a working majority.
"""
