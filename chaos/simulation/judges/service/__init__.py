"""Judges of a node's service: liveness, responses, resource bounds, full disks, disconnects,
callbacks, feature levels and peer authentication.
"""
