"""Sends the requests of workloads and records them in the history.

`caller` is the interface for workloads; `agent` implements it with real `connections`. `requests`
and `responses` translate to and from HTTP. `final_reads` reads all state at the end of a run.
"""
