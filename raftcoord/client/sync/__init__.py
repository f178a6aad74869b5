"""`Client` and the objects it returns: the blocking counterparts of `aio`.

Each call runs the shared asynchronous implementation in the client's background thread.
"""
