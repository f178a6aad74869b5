"""Tests of the gateway between request handlers and consensus."""
