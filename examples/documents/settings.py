"""Holds what differs between installations. The client reads HOLDFAST_ENDPOINTS by itself."""

import os
from datetime import timedelta
from pathlib import Path

DATABASE_URL = os.environ.get("DATABASE_URL", f"sqlite:///{Path.cwd() / 'documents.db'}?timeout=30")
API_URL = os.environ.get("API_URL", "http://127.0.0.1:8001")
PARSE_SECONDS = 5.0
DEADLINE = timedelta(minutes=1)
