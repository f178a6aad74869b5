"""The server: turns HTTP requests into log commands and reads, and their results into responses.

- `process` wires one node together, `config` reads its settings, and `app` lists its routes.
- `http` accepts connections and dispatches requests.
- `routes` has the handlers, and `schemas` the types of their responses.
- `api` and `context` have the parts that handlers are built from.
- `gateway` submits commands to the log and reads the state machine.
- `callbacks` notifies transaction participants of decisions.
- `operations` has metrics, health checks, the audit log, traces, certificates and quotas.
- `console` has the files of the web console.
"""
