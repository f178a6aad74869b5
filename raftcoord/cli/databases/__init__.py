"""`raftcoord tx recover`, `backlog`, `status` and `close`, and their connections to databases.

- `recover`, `backlog`, `status`: the commands. `status` also has `tx close`.
- `following`: the schedule of a recovery that runs as a service, also in `raftcoord worker`.
- `dsn`: chooses the database by `--dsn`.
- `urls`: splits the value of `--dsn`.
- `base`: what the commands need of a database.
- `libpq_options`: translates and checks the options of a PostgreSQL URL.
- `postgres`, `mysql`, `sqlite`: one database each. Only these import a driver.

No message may show a password. Drivers never print the password that they were given, but they do
print hosts, names and unknown options, and in a malformed `--dsn` those can be parts of a password.
"""
