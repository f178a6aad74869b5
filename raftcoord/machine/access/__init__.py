"""Access control: the permission check (`access`), its commands (`changes`), and the removal of
waiters that lose a permission (`revocation`)."""
