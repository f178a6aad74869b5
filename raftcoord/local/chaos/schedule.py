"""The kinds of faults, and their order for a seed."""

import random
from collections.abc import Collection, Iterator

FREEZE_HOLDER = "freeze-holder"
KINDS = (FREEZE_HOLDER, "kill-copy", "kill-leader", "freeze-leader", "lose-majority")


def schedule(kinds: Collection[str], seed: int) -> Iterator[tuple[str, random.Random]]:
    """Yield faults forever: first each kind once, then with a frozen holder before each other kind.

    Each fault gets its own generator, because the number of its draws depends on timing.
    """
    rng = random.Random(seed)
    holder = [FREEZE_HOLDER] if FREEZE_HOLDER in kinds else []
    others = [kind for kind in KINDS if kind in kinds and kind != FREEZE_HOLDER]
    rng.shuffle(others)
    batch = holder + others
    while True:
        for kind in batch:
            yield kind, random.Random(rng.random())
        rng.shuffle(others)
        batch = [kind for other in others for kind in (*holder, other)] or holder
