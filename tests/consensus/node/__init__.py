"""Tests of the driver, its monitors and its status reports."""
