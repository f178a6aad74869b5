"""A backlog and an outage, with three workers on PostgreSQL: `python3 -m bench.outbox`.

- `__main__`: the options, the cases and their verdicts; start reading here.
- `waits`: the case of the runs that wait for a signal.
- `site`: the servers, the workers' processes and the outbox.
- `program`: the saga.
- `provider`: the files that stand for the payment provider.
- `bystander`: another program, which only takes locks.
"""
