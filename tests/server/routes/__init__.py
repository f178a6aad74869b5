"""Tests of the routes, by resource."""
