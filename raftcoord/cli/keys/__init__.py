"""`raftcoord key`.

- `command`: the group, and the commands that read, write, list and watch keys.
- `values`: conversion between values and a shell's arguments, files and output.
- `copying`: the commands `export` and `import`, which load the modules below only when they run.
- `exporting`, `importing`: their work.
- `formats`: the files of `key export`, Consul and etcdctl.
- `records`: a key on its way between a file and the cluster.
- `lookups`: reads of many keys by name.
- `batches`: the division of an import into commits.
"""
