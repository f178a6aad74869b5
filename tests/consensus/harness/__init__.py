"""Test clusters, fakes and reference models for the consensus tests."""
