import time
from pathlib import Path


def translate(text):
    """Stand in for a slow outside API, which is down while the file `outage` exists."""
    time.sleep(1)
    if Path("outage").exists():
        raise ConnectionError("the translator is down")
    return text.upper()
