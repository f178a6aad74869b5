"""The profile `outage`: a backlog and a provider's outage fill the memory budget, during faults.

- `run`: the phases and the final check; start reading here.
- `shop`: the relays, the workers and the other clients.
- `situations`: recognizes the rare situations of a full cluster.
"""
