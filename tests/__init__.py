"""The test suite. Its folders mirror the packages. Imports nothing, so the bootstrap runs first."""
