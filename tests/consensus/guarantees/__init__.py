"""The guarantees of consensus, each tested by a scenario in which PySyncObj alone breaks it."""
