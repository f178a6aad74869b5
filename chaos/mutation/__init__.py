"""Mutation testing: inject bugs into raftcoord and check that the simulation catches each one.

- `catalogue`: all mutations, by the package that they patch.
- `patching`: the format of a patch, and how it is applied at run time.
- `focus`: profile overrides that expose particular kinds of bugs quickly.
- `record`: the check and the seed that catch each mutation.
- `search`: runs seeds until each mutation is caught.
- `command`: `python3 -m chaos mutate` and its table of results.
"""
