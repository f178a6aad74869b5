"""The types of the API's response bodies, by resource.

Those that the Python client returns are in `raftcoord.shared.results`. Names and docstrings are
published in /openapi.json. Give each field a meaning unless its name says it all; see
`validation.meanings`. An optional field is absent if it does not apply, for example without a
limit, session or reason.
"""
