"""The node's TLS certificates.

- `loading`: loads them at startup, and again when their files change.
- `expiry`: the expiry dates of certificates and credentials.
"""
