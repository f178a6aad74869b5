"""`AsyncClient` and the objects it returns. `sync` has their blocking counterparts."""
