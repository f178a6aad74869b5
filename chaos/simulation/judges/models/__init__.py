"""The reference model of the state machine, one file per subject.

Each model follows the commands of the log, and checks the real machine's replies and events. The
models assume nothing about the cluster that wrote the log, so they check both the simulation and
the random logs of `tests/machine/test_properties.py`.

To add a resource, subclass `model.Model` and add a line to `log.Models`.
"""
