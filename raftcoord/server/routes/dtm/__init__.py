"""/api/dtmsvr, the HTTP API of dtm: `bodies` validates its requests, `handlers` serves them."""
