"""A local cluster of three nodes, and the bootstrap that all commands of this repository use.

This module imports nothing, because `python3 -m cluster` must start without any package installed.
"""
