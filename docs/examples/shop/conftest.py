"""Point the shop at the tests' own database before its import, because they replace its tables."""

import os

os.environ["DATABASE_URL"] = os.environ.get("TEST_DATABASE_URL", "postgresql+psycopg:///shop_test")
