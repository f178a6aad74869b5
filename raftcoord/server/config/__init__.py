"""A node's configuration.

- `keys`: every key with its type, default, bounds and help text, and the aliases.
- `sources`: readers for the file, the environment and the flags.
- `config`: the `Config` dataclasses and `load`.
- `logs`: logging setup and formats.
"""
