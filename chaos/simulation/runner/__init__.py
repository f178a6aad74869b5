"""The `chaos simulate` command.

- `command`: options and output.
- `campaign`: runs many seeds and summarizes them.
- `pool`: worker processes.
- `results`: the file from which a campaign resumes.
"""
