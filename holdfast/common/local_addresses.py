"""Where `holdfast serve` and `holdfast up` listen: on a developer's machine nobody needs an address."""

from __future__ import annotations

LOCAL = ("127.0.0.1:7450", "127.0.0.1:7460", "127.0.0.1:7470")
