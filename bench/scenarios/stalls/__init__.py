"""The longest turn of a node's event loop that a request causes: `python3 -m bench --stalls`.

- `routes`: every route with its largest allowed and its smallest refused input.
- `states`: requests that are expensive because of the state of the cluster, such as the largest
  rings, the end of many sessions, full pages, and locks with many holders.
- `keys`: the same for many or large keys, with watchers in both protocols.
- `sagas`: claims of runs from a large backlog, through a change of the leader.
- `run`: sends the requests and collects the stalls.
- `measure`: starts the clusters and prints the report.
- `timed_node`: a node that records the processor time of its turns.
"""
