"""Serve the lab's page from a command, and open it in the user's browser."""

import os
import sys
import webbrowser
from typing import TYPE_CHECKING, Any

import click

from multipaxos.cli.entry import FailedError


def open_browser(link: str) -> None:
    """
    Open *link* in a graphical browser, if there is one.

    This may take a while. A text browser would run no scripts and take over the terminal: it is
    opened only if ``BROWSER`` names it.
    """
    try:
        browser = webbrowser.get()
    except webbrowser.Error:
        return
    is_in_terminal = type(browser) is webbrowser.GenericBrowser
    if not is_in_terminal or "BROWSER" in os.environ:
        browser.open(link)


if TYPE_CHECKING:
    from multipaxos.instruments.lab.service import Service


def open_lab(
    service: "Service", port: int, *, opens_browser: bool, notice: str = "Press Ctrl+C to stop it."
) -> Any:
    """
    Serve *service* on *port*, or a free one if it is 0; print its URL and a *notice*.

    Returns the reactor, which the caller must run. Raises FailedError.
    """
    from twisted.internet import reactor
    from twisted.internet.error import CannotListenError

    from multipaxos.instruments.lab.web.port import HOST, LabPort

    loop: Any = reactor
    try:
        listening = LabPort(service, reactor=loop, port=port)
    except CannotListenError as error:
        raise FailedError(
            f"The lab cannot listen on port {port} of {HOST}: {error.socketError.strerror}. Choose "
            "another one with --port, or let it find a free one with --port 0."
        ) from error
    click.echo(f"The lab is at {listening.guard.link}")
    click.echo(notice)
    sys.stdout.flush()
    if opens_browser:
        loop.callInThread(open_browser, listening.guard.link)
    loop.addSystemEventTrigger("before", "shutdown", listening.close)
    return loop
