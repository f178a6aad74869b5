"""Tests of monitoring and administration."""
