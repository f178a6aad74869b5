"""Scripted scenarios on a lockstep cluster."""
