"""The cost of a request in bytecodes, and of a call in SQL round trips: `python3 -m bench --cost`.

On a shared machine, identical work varies by a factor of two in time, which hides a regression of
10 %. A count of the bytecodes that three nodes execute in virtual time is the same on every run.
It omits the event loop, C code and the kernel, and depends on the versions of Python and of the
libraries. Confirm a gain with `--versus`.

- `nodes`: the cluster, on the simulation's runtime.
- `tracer`: the counting.
- `cases`: the requests, and the program that counts them.
- `stream`: their translation for `/v1/stream`.
- `runs`: the requests of a `Saga`.
- `round_trips`: the calls that use PostgreSQL.
- `proxy`: the counting of their round trips.
- `record`: the recorded counts, and the check against them.
"""
