"""The types of the API's response bodies, by resource.

Their names and docstrings are published in /openapi.json. Durations are in seconds. An optional
field is absent if it does not apply, for example if there is no limit, session or reason.
"""
