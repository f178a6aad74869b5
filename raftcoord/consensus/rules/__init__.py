"""Rules without I/O: elections, replication, membership, cluster time, digests, feature levels."""
