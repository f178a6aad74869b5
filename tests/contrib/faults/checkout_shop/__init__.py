"""The surroundings of docs/examples/shop in `checking_out`.

- `world.py`: the provider and the customers, in the test's process.
- `payments.py`: replaces the shop's module of that name, and calls that provider over HTTP.
- `release.py`: the shop's saga, with the additions of each deployment.
"""
