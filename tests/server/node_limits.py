"""Rows of `test_shared_limits` for the limits of one node."""

from tests.server.shared_limits import SharedLimit

NODE_LIMITS: list[SharedLimit] = []
