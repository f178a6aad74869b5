"""Access control: the permission check (`access`), its commands (`changes`), the commands that
holders may send without a rule (`holders`), and the removal of waiters that lose a permission or a
credential (`revocation`)."""
