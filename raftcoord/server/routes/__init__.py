"""The routes of the API, in one module per resource. Each module exports its `ROUTES`.

A route that submits one command or runs one query is built by `declare`. Any other has a handler, a
coroutine from the request to the response. The docstrings of both are published in /openapi.json.
"""
