"""Tests of sagas, TCC and reliable messages."""
