"""Tests of behaviour that all routes share: validation, access control and retries."""
