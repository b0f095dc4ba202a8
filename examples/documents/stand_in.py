"""Imitates an API with a quota, which translates into capitals: `flask --app documents.stand_in run`."""

import threading
import time
from collections import deque
from collections.abc import Callable

from flask import Flask, request
from flask.typing import ResponseReturnValue

QUOTA = 30


def create_app(quota: int = QUOTA, clock: Callable[[], float] = time.monotonic) -> Flask:
    """Return an API that accepts `quota` calls in any second, and pages of up to 10,000 bytes."""
    app, lock = Flask(__name__), threading.Lock()
    app.config["MAX_CONTENT_LENGTH"] = 10_000
    accepted: deque[float] = deque(maxlen=quota)

    @app.post("/translations")
    def translate() -> ResponseReturnValue:
        text = request.get_data(as_text=True)
        with lock:
            if sum(clock() - at < 1 for at in accepted) == quota:
                return "", 429, {"Retry-After": "2"}
            accepted.append(clock())
        return text.upper(), {"Content-Type": "text/plain; charset=utf-8"}

    return app
