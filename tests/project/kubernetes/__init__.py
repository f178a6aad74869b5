"""Tests of the manifests in docs/deploy/kubernetes."""
