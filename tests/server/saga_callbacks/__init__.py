"""Tests of the callbacks for transaction decisions."""
