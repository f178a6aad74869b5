"""The server: turns HTTP requests into log commands and reads, and their results into responses.

- `process` wires one node together, `config` reads its settings, and `app` lists its routes.
- `connections` accepts connections and dispatches requests.
- `grpc` turns etcd's gRPC messages into requests.
- `flow` decides which work runs now, and which waits; `collector` limits garbage collection.
- `routes` declares the operations of the API, and `schemas` the types of their responses.
- `handling` and `context` have the parts that handlers are built from.
- `gateway` submits commands to the log and reads the state machine.
- `saga_callbacks` runs and retries the steps of sagas, and sends decisions to participants.
- `runs` schedules the runs of a `Saga`, which the application's own workers execute.
- `retries` has the intervals between the attempts of both kinds of saga.
- `operations` has metrics, health checks, the audit log, traces, and certificates.
- `console` has the files of the web console.
- `addresses` normalizes IP addresses and host names.
"""
