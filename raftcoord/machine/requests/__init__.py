"""At-most-once execution: `dedup` covers retries by gateways, `idempotency` retries by clients."""
