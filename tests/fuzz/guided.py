"""Coverage-guided fuzzing of one target: `python3 -m tests.fuzz.guided TARGET SECONDS`.

It needs atheris (`pip install atheris`), which instruments code on import and therefore gets its
own process. A failing input is saved to a file, and the file's name is printed.
"""

import contextlib
import sys
import tempfile
from pathlib import Path

import atheris

with atheris.instrument_imports(include=["raftcoord"]):
    from tests.fuzz.main import play
    from tests.fuzz.targets import TARGETS, Target

SEEDS = 300
"""Size of the initial corpus, which hypothesis generates."""
LONGEST = 4_096


def main(name: str, seconds: int) -> None:
    """Fuzz a target and exit, with status 0 if no input failed."""
    target = TARGETS[name]
    folder = Path(tempfile.mkdtemp(prefix=f"fuzz-{name}-"))
    seeds = folder / "inputs"
    seeds.mkdir()
    known: set[bytes] = set()
    play(Target(target.inputs, known.add), SEEDS)
    for number, data in enumerate(sorted(known)):
        (seeds / str(number)).write_bytes(data)
    words = [
        f"-max_total_time={seconds}",
        f"-max_len={LONGEST}",
        "-rss_limit_mb=1024",
        "-timeout=20",
        "-print_final_stats=1",
        "-verbosity=0",
        f"-artifact_prefix={folder}/",
        str(seeds),
    ]
    atheris.Setup([sys.argv[0], *words], target.check)
    with contextlib.suppress(KeyboardInterrupt):
        atheris.Fuzz()


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
