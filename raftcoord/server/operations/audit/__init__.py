"""The audit log.

- `log`: which changes and requests are recorded, and with which fields.
- `file`: writes the lines without blocking.
"""
