"""Watch a burst of writes and some large values, and print the number of events that arrive.

Arguments: the port to watch at, and the port to write at.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import etcd3gw
from etcd3gw.watch import Watcher

VALUES = ["small"] * 200 + ["x" * 100_000] * 5


def main(watch_port: str, write_port: str) -> None:
    writer = etcd3gw.client("127.0.0.1", int(write_port))
    events: list[object] = []

    def on_event(event: object) -> None:
        events.append(event)
        if len(events) == len(VALUES):
            raise EOFError  # ends the watcher's thread

    watcher = Watcher(etcd3gw.client("127.0.0.1", int(watch_port)), "/key", on_event)
    with ThreadPoolExecutor(8) as workers:
        list(workers.map(lambda value: writer.put("/key", value), VALUES))
    # etcd3gw does not report the end of its thread, but its executor can wait for that.
    watcher._executor.shutdown()
    print(len(events))


if __name__ == "__main__":
    main(*sys.argv[1:])
