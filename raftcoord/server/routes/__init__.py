"""The handlers of the API, in one module per resource. Each module exports its `ROUTES`.

A handler validates the request, submits a command or runs a query, and builds the response. Its
docstring is published in /openapi.json.
"""
