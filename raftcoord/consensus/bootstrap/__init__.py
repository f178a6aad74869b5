"""A node's initial data: first start (`startup`), `backups`, and recovery (`stopped_node`)."""
