"""The connections and pools that a `Database` opens by itself.

- `beside`: connects as a pool does, but outside it.
- `bridge`: lets the relay's thread use an asynchronous connection.
- `opened_pools`: closes the pools that the library has opened.
"""
