"""The settings for compose.ha.yaml, with which the shop keeps nothing on a single server."""

import os
from pathlib import Path

from .settings import *  # noqa: F403
from .settings import DATABASES, STORAGES

DATABASES["default"]["PASSWORD"] = Path("/run/secrets/db-password").read_text().strip()
RQ_QUEUES = {}  # The worker finds the waiting orders in the database.
STORAGES["default"] = {
    "BACKEND": "storages.backends.s3.S3Storage",
    "OPTIONS": {
        "endpoint_url": os.environ["UPLOADS_URL"],
        "bucket_name": os.environ["UPLOADS_BUCKET"],
        "access_key": os.environ["UPLOADS_ACCESS_KEY"],
        "secret_key": os.environ["UPLOADS_SECRET_KEY"],
        "file_overwrite": False,
    },
}
