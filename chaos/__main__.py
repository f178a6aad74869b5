import sys

from cluster import bootstrap

if __name__ == "__main__":
    secure = any(word.startswith("--sec") and "--secure".startswith(word) for word in sys.argv)
    bootstrap.enter("certs" if secure else "runtime")
    from chaos.main import main

    sys.exit(main(sys.argv[1:]))
