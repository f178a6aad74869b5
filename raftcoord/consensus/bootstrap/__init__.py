"""A node's initial data: first start, founding and joining, backups, and recovery."""
