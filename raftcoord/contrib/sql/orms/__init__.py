"""SQLAlchemy and Django. Neither is imported unless the program uses it.

- `wrappers`: the driver's connection behind theirs.
- `alchemy`, `django`: what each must learn of the statements beneath it, and of a lost connection.
- `alchemy_private`: the private names of SQLAlchemy that this needs.
- `state`: the transactions and savepoints of the library, as each ORM must see them.
- `sessions`: the objects and commit listeners of SQLAlchemy's sessions in those.
- `stale_objects`: the objects that such a session has loaded before a fence.
- `kept_objects`: the limit on rereading those, and the check that replaces it.
- `stored_rows`: reads the rows of objects.
- `begin_hooks`: SQLAlchemy's hooks at the start of a transaction.
- `endings`: SQLAlchemy's own commit or rollback after a two-phase transaction.
"""
