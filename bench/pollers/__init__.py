"""Three workers of a poller on PostgreSQL: `python3 -m bench --pollers`.

- `job`: what the benchmark tells a worker.
- `program`: the poller, which logs the start and end of each round.
- `rounds`: reads those logs, and finds the keys that two workers polled at once.
- `site`: the servers and the workers' processes.
- `measure`: the sizes, the steady states and the deployments.
- `report`: compares the samples with each other, and checks them.
"""
