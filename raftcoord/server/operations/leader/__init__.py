"""The leader's work besides replication.

- `duties`: log entries that the leader appends by itself.
- `members`: member removal and leadership transfer.
- `disk_monitor`: the members whose disks stay slow.
"""
