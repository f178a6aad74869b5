"""The test runner, and tests of the project itself: CI, imports, pins and the manual."""
