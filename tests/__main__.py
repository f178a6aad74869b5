import sys

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.prepare()
    from tests.project import runner

    if {"-h", "--help"} & set(sys.argv):
        print(f"{runner.__doc__}\nFor pytest's options: .venv/bin/python -m pytest --help")
        sys.exit(0)
    bootstrap.enter("tests")
    sys.exit(runner.main(sys.argv[1:]))
