"""Imports Twisted's reactor without its optional TLS support."""

import sys
from typing import Any

TLS = "OpenSSL"


def import_reactor() -> Any:
    """
    Return the reactor of this process.

    Importing Twisted's TLS support takes as long as importing the rest of the server. Only a server
    with a certificate needs it, and imports it separately, before or after this call.
    """
    is_spared = TLS not in sys.modules
    if is_spared:
        # None makes the import fail, and Twisted continues without TLS.
        sys.modules[TLS] = None  # type: ignore[assignment]
    try:
        from twisted.internet import reactor  # noqa: PLC0415 - importing installs it
    finally:
        if is_spared:
            del sys.modules[TLS]
    return reactor
