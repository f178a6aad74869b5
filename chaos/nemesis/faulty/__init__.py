"""A node with a controllable disk and clock.

`node` is the wrapper program, and `wrapping` starts nodes under it. The nemesis sets faults through
`control`. `unsynced` is the undo log for power cuts.
"""
