"""Mutation testing: inject bugs into raftcoord and check that the simulation catches each one.

- `catalogue`: all mutations, by subject.
- `mutation`, `patching`: the definition of a mutation, and how it is applied at run time.
- `focus`: profile overrides that expose particular kinds of bugs quickly.
- `search`: runs seeds until each mutation is caught.
- `command`: `python3 -m chaos mutate` and its table of results.
"""
