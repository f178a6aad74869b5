import sys

from cluster import bootstrap


def _has_option(option: str) -> bool:
    """Return whether the command line has the option, or an abbreviation that argparse accepts."""
    given = (word.partition("=")[0] for word in sys.argv)
    return any(len(word) > 2 and option.startswith(word) for word in given)


if __name__ == "__main__":
    command = sys.argv[1:2]
    bootstrap.enter("certs" if command == ["run"] and _has_option("--secure") else "runtime")
    if command == ["run"] or (command == ["judge"] and _has_option("--report")):
        bootstrap.enter("report")
    from chaos.main import main

    sys.exit(main(sys.argv[1:]))
