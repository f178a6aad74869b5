"""Output that never blocks the event loop.

- `line_writer`: writes the lines of the log and the audit log.
- `stderr`: a replacement for `sys.stderr`.
"""
