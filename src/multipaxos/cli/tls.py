"""The TLS options of client commands."""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

import click

from multipaxos.configuration.patroni import PatroniSection
from multipaxos.configuration.tls_files import TlsFiles

F = TypeVar("F", bound=Callable[..., Any])

GIVEN = f"{__name__}.given"
"""The key under which click's context stores the files given in these options."""

OPTIONS = {
    "ca_file": "Use TLS, and trust servers whose certificate is from the CA in this file. Default: "
    "as the configuration says.",
    "certificate_file": "The certificate to show to servers that ask for one.",
    "key_file": "That certificate's private key, if it is in a separate file.",
}


def option_of(name: str) -> str:
    """Return the option for the file *name*."""
    return f"--tls-{name.replace('_', '-')}"


def tls_options(file: click.ParamType[Any]) -> Callable[[F], F]:
    """
    Return a decorator that adds the options, each of type *file*.

    Commands do not see them: :func:`files_of_client` puts them into the configuration.
    """

    def keep(context: click.Context, parameter: click.Parameter, path: Path | None) -> None:
        context.meta.setdefault(GIVEN, {})[parameter.name] = path

    def add(command: F) -> F:
        for name, text in reversed(OPTIONS.items()):
            command = click.option(
                option_of(name),
                name,
                metavar="FILE",
                type=file,
                help=text,
                callback=keep,
                expose_value=False,
            )(command)
        return command

    return add


def files_of_client(
    configured: TlsFiles | None, patroni: PatroniSection | None = None
) -> TlsFiles | None:
    """Return this command's TLS files; options, or else *patroni*, override the *configured*."""
    context = click.get_current_context(silent=True)
    given = None if context is None else context.meta.get(GIVEN)
    if given is None:
        return configured  # This is not a client command.
    if configured is not None and configured.client_ca_file is None:
        own = filter(None, (configured.certificate_file, configured.key_file))
        if not all(os.access(path, os.R_OK) for path in own):
            # These are a server's files, which its clients do not need.
            configured = replace(configured, certificate_file=None, key_file=None)
    named = {name: path for name, path in given.items() if path is not None}
    if patroni is not None and not named:
        named = dict(patroni.tls_files)
    if "certificate_file" in named:
        named.setdefault("key_file", None)
    return replace(configured or TlsFiles(), **named) if named else configured
