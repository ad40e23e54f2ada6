"""The options that commands share, and the checks of their values."""

import math
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any, TypeVar

import click
from click.core import ParameterSource
from typing_extensions import override

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.renamed import RenamedOption
from multipaxos.cli.tls import files_of_client, tls_options
from multipaxos.configuration.address import Address, parse_address
from multipaxos.configuration.config import (
    Config,
    ConfigError,
    ServerConfig,
    built_in_config,
    load_config,
)
from multipaxos.configuration.password import read_password
from multipaxos.machines import UnknownMachineError, find_machine
from multipaxos.machines.texts import text_from
from multipaxos.runtime.codec import value_bytes
from multipaxos.text_file import user_path
from multipaxos.trace import printable

SECONDS_MAX = 86_400.0
SHOWN_LENGTH_MAX = 40

F = TypeVar("F", bound=Callable[..., Any])


class Seconds(click.ParamType[float]):
    """A duration above 0 and at most a day."""

    name = "seconds"

    @override
    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        try:
            seconds = float(value)
        except ValueError:
            seconds = math.nan
        if 0 < seconds <= SECONDS_MAX:
            return seconds
        name = shown_name(param, "the time")
        raise BadInputError(
            f"{name} must be a number of seconds above 0 and at most {SECONDS_MAX:.0f}, not "
            f"{_shortened(str(value))}"
        )


class FilePath(click.Path):
    """A path that is not empty. A leading ``~`` is expanded, even where the shell does not."""

    def __init__(self, *, what: str, file_okay: bool = True, dir_okay: bool = True) -> None:
        """Accept the path of a *what*, such as a file, which need not exist."""
        super().__init__(path_type=Path, file_okay=file_okay, dir_okay=dir_okay)
        self.what = what

    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not str(value):
            name = shown_name(param, "the path")
            raise BadInputError(f"{name} is empty: name a {self.what}, or leave it out.")
        return super().convert(user_path(value), param, ctx)


class HostAndPort(click.ParamType[Address]):
    """An address, with the same rules as in the configuration."""

    name = "address"

    @override
    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Address:
        with bad_config_refused():
            return parse_address(str(value), shown_name(param, "the address"))


class OwnAddress(click.ParamType[str]):
    """A numeric address to listen at."""

    name = "address"

    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            return str(ip_address(str(value)))
        except ValueError:
            name = shown_name(param, "the address")
            raise BadInputError(
                f"{name} must be a numeric address of this machine, or 0.0.0.0 for all, not "
                f"{_shortened(str(value))}"
            ) from None


class WholeNumber(click.ParamType[int]):
    """A whole number within bounds."""

    name = "number"

    def __init__(self, minimum: int, maximum: int) -> None:
        """Accept numbers from *minimum* to *maximum*."""
        self.minimum = minimum
        self.maximum = maximum

    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        text = str(value)
        # int() alone would also accept non-ASCII digits, blanks and underscores.
        if re.fullmatch("[0-9]{1,9}", text) and self.minimum <= int(text) <= self.maximum:
            return int(text)
        name = shown_name(param, "the number")
        raise BadInputError(
            f"{name} must be a whole number from {self.minimum} to {self.maximum}, not "
            f"{_shortened(text)}"
        )


def refuse_page_options(why: str) -> None:
    """Refuse the options of the lab's page where none is served; *why* is the message."""
    context = click.get_current_context()
    for parameter, option in (("port", "--port"), ("no_browser", "--no-browser")):
        # This also catches an option that repeats the default.
        if context.get_parameter_source(parameter) is ParameterSource.COMMANDLINE:
            raise BadInputError(why.format(option=option))


def shown_name(param: click.Parameter | None, otherwise: str) -> str:
    """Return the name of *param* as users type it, or *otherwise* if it is None."""
    if param is None:
        return otherwise
    if isinstance(param, click.Argument) and param.metavar is not None:
        return param.metavar.strip("[].")
    return param.opts[-1]


def refuse_overwriting(outputs: Mapping[str, Path | None], inputs: Iterable[Path]) -> None:
    """Refuse to overwrite an input file or to write one file twice; *outputs* are by option."""
    taken = {path.resolve(): "is an input" for path in inputs}
    for option, path in outputs.items():
        # Devices such as /dev/null can be written any number of times.
        if path is None or (path.exists() and not path.is_file()):
            continue
        place = path.resolve()
        if place in taken:
            raise BadInputError(
                f"{option} would overwrite {path}, which {taken[place]}: name another file."
            )
        taken[place] = f"{option} writes, too"


def _shortened(text: str) -> str:
    return f'"{printable(text, length_max=SHOWN_LENGTH_MAX)}"'


def data_option(command: F) -> F:
    """Add ``--state-dir``."""
    return click.option(
        "--state-dir",
        "--data",
        "directory",
        cls=RenamedOption,
        metavar="DIR",
        type=FilePath(what="directory", file_okay=False),
        help="The directory for the state. Default: where this system keeps application state.",
    )(command)


def look_here(name: str) -> None:
    """If *name* is a user's class, let it be imported from the current folder, too."""
    if ":" in name and "" not in sys.path:
        # As with python -m; an installed program does not do this by itself.
        sys.path.insert(0, "")


class StateKind(click.ParamType[str]):
    """The name of a state machine; a user's class may be in the current folder."""

    name = "kind"

    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        look_here(value)
        try:
            find_machine(value)
        except UnknownMachineError as error:
            text = str(error)
            raise BadInputError(f"{text[:1].upper()}{text[1:]}.") from error
        return str(value)


def storage_option(command: F) -> F:
    """Add ``--storage-format``."""
    return click.option(
        "--storage-format",
        "--storage",
        "storage",
        cls=RenamedOption,
        type=click.Choice(["log", "sqlite", "json"]),
        help="The format of the state on disk. Default: the one that it has, and log for a new "
        "server. Naming log converts the others.",
    )(command)


def state_option(command: F) -> F:
    """Add ``--state-machine``."""
    return click.option(
        "--state-machine",
        "--state",
        "state",
        cls=RenamedOption,
        metavar="KIND",
        type=StateKind(),
        default="register",
        show_default=True,
        help="What the servers replicate: register, dictionary (where every command needs a key), "
        "or your own package.module:Class.",
    )(command)


def transport_option(command: F) -> F:
    """Add ``--transport``."""
    return click.option(
        "--transport",
        type=click.Choice(["auto", "tcp"]),
        default="auto",
        show_default=True,
        help="How servers send to each other: auto uses UDP for what fits in a datagram, and TCP "
        "for the rest.",
    )(command)


def config_option(command: F) -> F:
    """Add ``--config``."""
    return click.option(
        "--config",
        "config_path",
        metavar="FILE",
        type=FilePath(what="file"),
        help="The cluster's configuration, as TOML. Default: servers A, B and C on this machine.",
    )(command)


def timeout_option(default_seconds: float) -> Callable[[F], F]:
    """Return a decorator that adds ``--timeout``."""
    return click.option(
        "--timeout",
        "timeout_seconds",
        metavar="S",
        type=Seconds(),
        default=default_seconds,
        show_default=True,
        help="Wait this many seconds for an answer.",
    )


def json_option(command: F) -> F:
    """Add ``--json``."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON, for programs.")(
        command
    )


def password_option(command: F) -> F:
    """Add ``--password-file`` and the client's TLS options."""
    return click.option(
        "--password-file",
        "password_path",
        metavar="FILE",
        type=FilePath(what="file"),
        help="A file with the clients' password. Default: the file that the configuration names.",
    )(tls_options(FilePath(what="file"))(command))


@contextmanager
def bad_config_refused() -> Iterator[None]:
    """Turn a ConfigError into a BadInputError."""
    try:
        yield
    except ConfigError as error:
        text = str(error)
        raise BadInputError(text[:1].upper() + text[1:]) from error


def state_directory(config: Config, named: Path | None) -> Path:
    """Return the directory for the state of *config*'s servers: the *named* one, if any."""
    if named is not None:
        return named
    from multipaxos.configuration.state_directory import default_directory

    with bad_config_refused():
        return default_directory(config.cluster)


def read_config(path: Path | None, password_path: Path | None = None) -> Config:
    """Return the configuration in the file *path*, or the built-in one; *password_path* wins."""
    with bad_config_refused():
        config = (
            built_in_config()
            if path is None
            else load_config(path, reads_password=password_path is None)
        )
        config = replace(config, tls=files_of_client(config.tls))
        if password_path is None:
            return config
        return replace(config, client_password=read_password(password_path, "--password-file"))


def server_of(config: Config, uid: str) -> ServerConfig:
    """Return the server *uid* of *config*, or raise BadInputError."""
    if uid not in config.servers:
        known = ", ".join(config.servers)
        raise BadInputError(f"The cluster has no server {_shortened(uid)}, only {known}")
    return config.server(uid)


def check_value(value: str, config: Config) -> None:
    """Refuse a *value* with a NUL character, or that the servers of *config* would refuse."""
    if "\0" in value:
        raise BadInputError("The value contains a NUL character.")
    check_text(value, config)


def check_text(value: str, config: Config) -> None:
    """Refuse a *value* that the servers of *config* would refuse."""
    try:
        size = value_bytes(text_from(value))
    except UnicodeEncodeError:
        raise BadInputError("The value is not UTF-8 text.") from None
    if size > config.value_bytes_max:
        raise BadInputError(
            f"The value is too large: it takes {size} bytes in a message, and at most "
            f"{config.value_bytes_max} fit."
        )
