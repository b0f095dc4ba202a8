"""Names the default addresses of `holdfast serve` and `holdfast up`, which clients try if given none."""

from __future__ import annotations

LOCAL = ("127.0.0.1:7450", "127.0.0.1:7460", "127.0.0.1:7470")
