"""Judges of a node's service: liveness, expiry, resource bounds, full disks, disconnects,
callbacks, feature levels and peer authentication.
"""
