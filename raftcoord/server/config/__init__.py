"""A node's configuration.

- `sections`: every key with its type, default, bounds and help text.
- `keys`: the parsing and validation of one key.
- `sources`: readers for the file, the environment and the flags.
- `config`: `Config` and `load`.
- `logs`: logging setup and formats.
"""
