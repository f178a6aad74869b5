"""The profile `overload`: a crowd overloads the leader, while holders renew short leases.

- `run`: the phases and the checks; start reading here.
- `leader`: the leader's limited processor, and its limits to scale.
- `crowd`: the callers that cause the overload.
- `holders`: the clients that must keep their leases.
"""
