"""The nemesis: faults injected into real processes.

- `fault`, `registry`, `schedule`: the base class, all faults by name, and their timing.
- `processes`, `clocks`, `network`, `disks`, `logs`: the faults.
- `faulty`: a wrapper that gives a node a controllable disk and clock.
- `namespace`: the Linux namespaces that some network and disk faults need.
"""
