"""Network `faults` and their two mechanisms.

By default, peer traffic passes through a `proxy` process, which `links` controls and in which
`relay` handles each connection. With `namespaces`, the kernel drops packets instead.
"""
