"""A saga's worker beside a worker of DBOS, with a backlog: `python3 -m bench --workers`.

- `meter`: times a worker's runs from inside its process.
- `ours`, `theirs`: the programs of the two workers.
- `postgres`: the server for the system database of DBOS.
- `measure`: the sizes and the rounds.
- `report`: compares the samples with each other, and checks them.
"""
