"""`raftcoord access` and `certs`: identities, credentials and certificates."""
