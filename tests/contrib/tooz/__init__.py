"""The driver for tooz, `raftcoord.contrib.tooz`."""
