"""Hand-written histories, by subject. Each module defines:

- `VALID`: rare legal histories that a checker could mistake for a violation. The generated
  histories and the simulation cover the common ones.
- `INVALID`: for each rule, histories that break it.
"""
