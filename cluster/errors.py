"""The error type of the cluster commands."""


class Problem(Exception):
    """A failed command. The message is one sentence that names the cause and the remedy."""
