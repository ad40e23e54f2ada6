"""
Admit requests to the lab only from the page that this server served.

Any page in the browser can send requests to this machine. So a request must name a loopback host
(against DNS rebinding), must not come from another origin, and must carry the URL's token. Any
port is allowed, so that tunnels work.
"""

import re
import secrets
from dataclasses import dataclass, field

TOKEN_BYTES = 24
LOOPBACK = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?", re.IGNORECASE)
"""Host names that DNS rebinding cannot use."""


@dataclass(slots=True, kw_only=True)
class RequestGuard:
    """Checks requests to the server on *port*. The secret *token* is new at each start."""

    port: int = 0
    token: str = field(default_factory=lambda: secrets.token_urlsafe(TOKEN_BYTES))

    @property
    def url(self) -> str:
        """The URL that opens the page."""
        return f"http://127.0.0.1:{self.port}/?token={self.token}"

    def rejection_reason(self, *, host: str | None, origin: str | None) -> str | None:
        """Return why a request with these headers is not served; None if it is."""
        if host is None or not LOOPBACK.fullmatch(host):
            return (
                f"This is the lab at 127.0.0.1:{self.port}, and you asked for another host. "
                "Through a tunnel, ask for localhost and the tunnel's port."
            )
        if origin is not None and origin.lower() != f"http://{host}".lower():
            return "The lab answers its own page only."
        return None

    def is_valid_token(self, token: str | None) -> bool:
        """Return whether *token* matches the token in the URL."""
        return token is not None and secrets.compare_digest(token.encode(), self.token.encode())
