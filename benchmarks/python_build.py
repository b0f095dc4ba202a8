"""Names the build of Python, because an optimized build changes Holdfast's figures more than its peers'."""

from __future__ import annotations

import platform
import sysconfig


def python_build() -> str:
    """Return the version of this Python, and the options for optimization that it was configured with."""
    arguments = sysconfig.get_config_var("CONFIG_ARGS") or ""
    options = [option for option in ("--enable-optimizations", "--with-lto") if option in arguments]
    built = f"with {' and '.join(options)}" if options else "without --enable-optimizations"
    return f"{platform.python_version()} (built {built})"
