"""The installed client, together with other libraries and with type checkers."""
