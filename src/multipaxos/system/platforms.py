"""Detects the platform's features: whether it is Windows, has SIGHUP, and can load Lua."""

import signal
import sys
from importlib import import_module

IS_WINDOWS: bool = sys.platform == "win32"
HANGUP_SIGNALS = (signal.SIGHUP,) if hasattr(signal, "SIGHUP") else ()


def why_lua_fails() -> str | None:
    """Return why this system cannot load Lua; None if it can."""
    try:
        import_module("lupa.lua51")
    except ImportError as error:
        return f"Lua cannot be loaded ({error})"
    return None
