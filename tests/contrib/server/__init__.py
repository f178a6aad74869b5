"""Nodes behind real proxies, and with dtm's own client."""
