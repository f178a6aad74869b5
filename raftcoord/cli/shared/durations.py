"""Durations as `raftcoord tx` prints them."""


def short_duration(seconds: float | None) -> str | None:
    """Format a duration with its two largest units, such as `2d3h`."""
    if seconds is None:
        return None
    for large, small, units in ((86_400, 3_600, "dh"), (3_600, 60, "hm"), (60, 1, "ms")):
        whole, rest = divmod(int(seconds), large)
        if whole:
            return f"{whole}{units[0]}{rest // small}{units[1]}"
    return f"{int(seconds)}s"
