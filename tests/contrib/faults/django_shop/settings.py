"""Django's settings. PGHOST and PGUSER select the server."""

import os

import raftcoord
from tests.contrib.faults.django_shop import POOL_SIZE

assert raftcoord.__file__.startswith(os.environ["BUILD"] + "/raftcoord/"), raftcoord.__file__
PAYMENTS = os.environ["PAYMENTS"]
RELEASE = int(os.environ["RELEASE"])
INSTALLED_APPS = ["tests.contrib.faults.django_shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    # Without CONN_HEALTH_CHECKS, so that steps get the connections that a restart has ended.
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "OPTIONS": {"pool": {"min_size": 2, "max_size": POOL_SIZE}},
    }
}
