"""Keys, shared by the blocking and asyncio clients; see docs/reference/keys.md.

- `mirror`, `replica`: the local copy of a prefix, as a mapping, and its updates.
- `store`: reads and writes.
- `events`: watches.
- `ephemeral`: the keys that end with the client's sessions.
- `values`: validation of arguments, and the records that reads return.
"""
