"""Runs the parser in a child process, where a crash, a hang or a leak cannot harm the worker."""

import json
import logging
import signal
import subprocess
import sys
from pathlib import Path

from holdfast import RejectRecord

logger = logging.getLogger(__name__)

PARSER = Path(__file__).with_name("parser.py")


def parse_in_child(content: bytes, seconds: float) -> list[str]:
    """Return a document's pages, or reject the record if the parser fails on the document."""
    try:
        child = subprocess.run(
            [sys.executable, PARSER, str(seconds + 30)],
            input=content,
            capture_output=True,
            timeout=seconds,
            check=True,
            start_new_session=True,  # Ctrl-C reaches only the worker, which lets the child finish.
        )
    except subprocess.TimeoutExpired:
        raise RejectRecord(f"the parser took more than {seconds:g} s") from None
    except subprocess.CalledProcessError as error:
        if -error.returncode in (signal.SIGTERM, signal.SIGKILL):
            raise  # Something else has ended the child, so the document deserves a retry.
        logger.warning("the parser has failed:\n%s", error.stderr.decode(errors="replace"))
        raise RejectRecord(f"the parser ended with status {error.returncode}") from None
    return list(json.loads(child.stdout))
