import os
import sys

if __name__ == "__main__":
    if not __package__:
        # If this file is run by its path, the package `cluster` is not importable.
        root = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
        sys.exit("raftcoord: run it as `python3 -m cluster` in " + root)

    from cluster import bootstrap

    bootstrap.prepare()
    from cluster.main import main, package_group

    bootstrap.enter(package_group(sys.argv[1:]))
    sys.exit(main(sys.argv[1:]))
