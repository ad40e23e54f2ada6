"""Serve the lab, a web UI for stepping through Paxos runs, and open it in the user's browser."""

import os
import sys
import webbrowser
from typing import TYPE_CHECKING, Any

import click

from multipaxos.cli.framework.entry_point import CliFailureError


def open_browser(url: str) -> None:
    """
    Open *url* in a graphical browser, if there is one.

    This may take a while. A text browser would run no scripts and take over the terminal: it is
    opened only if ``BROWSER`` names it.
    """
    try:
        browser = webbrowser.get()
    except webbrowser.Error:
        return
    is_in_terminal = type(browser) is webbrowser.GenericBrowser
    if not is_in_terminal or "BROWSER" in os.environ:
        browser.open(url)


if TYPE_CHECKING:
    from multipaxos.instruments.lab.service import LabService


def open_lab(
    service: "LabService",
    port: int,
    *,
    opens_browser: bool,
    notice: str = "Press Ctrl+C to stop it.",
) -> Any:
    """
    Serve *service* on *port*, or a free one if it is 0; print its URL and a *notice*.

    Returns the reactor, which the caller must run. Raises CliFailureError.
    """
    from twisted.internet import reactor
    from twisted.internet.error import CannotListenError

    from multipaxos.instruments.lab.web.server import HOST, LabServer

    loop: Any = reactor
    try:
        server = LabServer(service, reactor=loop, port=port)
    except CannotListenError as error:
        raise CliFailureError(
            f"The lab cannot listen on port {port} of {HOST}: {error.socketError.strerror}. Choose "
            "another one with --port, or let it find a free one with --port 0."
        ) from error
    url_with_token = server.guard.url
    click.echo(f"The lab is at {url_with_token}")
    click.echo(notice)
    sys.stdout.flush()
    if opens_browser:
        loop.callInThread(open_browser, url_with_token)
    loop.addSystemEventTrigger("before", "shutdown", server.close)
    return loop
