"""Integrations with other software. Each needs the dependencies of its package extra.

- `postgres`: atomic transactions across PostgreSQL databases.
- `tooz`, `tooz_locks`: a driver for OpenStack's coordination library.
"""
