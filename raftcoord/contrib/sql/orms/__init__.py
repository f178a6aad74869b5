"""SQLAlchemy and Django. Neither is imported unless the program uses it.

- `wrappers`: the driver's connection behind theirs.
- `state`: their unflushed objects, savepoints and commit hooks in the library's transactions.
- `begin_hooks`: SQLAlchemy's hooks at the start of a transaction.
"""
