"""Whole applications whose processes, databases and nodes are killed, deployed or upgraded."""
