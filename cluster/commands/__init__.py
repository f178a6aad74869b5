"""The subcommands of `python3 -m cluster`."""
