"""The schedule of the runs of `Saga`s."""
