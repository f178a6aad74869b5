"""Tests of encoding, feature levels and determinism across builds."""
