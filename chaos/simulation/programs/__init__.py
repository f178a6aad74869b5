"""Small programs that use the public `AsyncClient`, judged by what the manual promises them.

The other workloads check what nodes respond. These check what reaches a program through the
client's retries, failovers, renewals and clean-ups.

- `profile`: the run that a seed draws for `--profile client`.
- `run`: the phases of a run; start reading here.
- `user`: a process with one client.
- `program`: the base class, which judges each call's exception and duration.
- `locks`, `keys`, `rings`, `transactions`: the programs, each with the checks of its objects.
- `holdings`: the judge of what programs hold and wait for.
- `committed`: what the log has decided, which the programs cannot see.
- `reach`: since when a client has been able to reach a working majority.
"""
