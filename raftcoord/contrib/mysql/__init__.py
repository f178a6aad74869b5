"""The operations of MySQL and MariaDB for `raftcoord.contrib.sql`, which has the public functions.

- `drivers`: PyMySQL, mysqlclient, mysql-connector, aiomysql and asyncmy.
- `sessions`: transactions, settings and errors on a connection.
- `servers`: the versions and settings that are safe.
- `xa`: two-phase commit.
- `schema`, `codes`: the tables, and the server's error numbers.
"""
