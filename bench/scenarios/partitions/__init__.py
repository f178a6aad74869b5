"""A ring with partitions beside our classic ring and uhashring: `python3 -m bench --partitions`.

- `cases`: the compared rings, the sizes, and the measured quantities.
- `placement`: the members' shares of the keys, and what a join moves.
- `costs`: the processor time of a lookup and of a join, and the memory budget.
- `machine`: a state machine with one ring, for those two.
- `expiry`: the stalls and elections of real nodes when all members expire together.
- `report`: takes the samples, and compares them with each other, and checks them.
"""
