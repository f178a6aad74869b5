"""`chaos run`: tests against real processes.

`command` parses the options into `settings`. `run` starts a `local_cluster` or attaches to an
`external_cluster`, starts the `clients` (each a `client_process`) and injects faults in `rounds`.
"""
