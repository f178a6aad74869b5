"""Randomness that spreads clients over time and over nodes, and makes their names unique.

It comes from the operating system: the workers of a server that forks without Python's hooks, such
as uWSGI, would all draw the same numbers from the `random` module.
"""

import secrets
from random import SystemRandom

_source = SystemRandom()
uniform = _source.uniform
shuffle = _source.shuffle
token_hex = secrets.token_hex
