"""``multipaxos users``: show or edit the file that says who may do what."""

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

import click

from multipaxos.cli.deployment.folder import how_to_spread
from multipaxos.cli.entry import BadInputError
from multipaxos.cli.output import table_lines
from multipaxos.cli.parameters import FILE, file_option, refuse_options
from multipaxos.cli.toml_edits import with_user
from multipaxos.cli.whole_file import taking_turns, write_secret
from multipaxos.configuration import users as users_file
from multipaxos.configuration.password import read_password
from multipaxos.configuration.password_hash import hash_password, make_password, matches
from multipaxos.configuration.user_editions import stamped
from multipaxos.configuration.users import User, Users
from multipaxos.machines.keyspace.databases import DATABASES
from multipaxos.system.clock import wall_milliseconds

T = TypeVar("T")

GRANTS = ("read", "write", "databases", "admin", "certificates")
OPTIONS_OF = {
    "list": (),
    "add": (*GRANTS, "password_path"),
    "remove": (),
    "grant": GRANTS,
    "revoke": GRANTS,
    "add-password": ("password_path",),
    "drop-old-passwords": (),
    "touch": (),
}
"""The actions, and the options that each takes."""


@click.command()
@click.argument("path", metavar="FILE", type=FILE)
@click.argument("action", metavar="[ACTION]", type=click.Choice([*OPTIONS_OF]), default="list")
@click.argument("name", required=False)
@click.option("--read", metavar="PREFIX", multiple=True, help="Keys to read; '*' means all.")
@click.option("--write", metavar="PREFIX", multiple=True, help="Keys to read and to change.")
@click.option(
    "--database",
    "databases",
    metavar="N",
    type=click.Choice([*map(str, DATABASES), "*"]),
    multiple=True,
    help="A database in which the prefixes apply; '*' means all. Default for a new user: 0.",
)
@click.option("--admin", is_flag=True, help="The right to change members, rules and the master.")
@click.option(
    "--certificate",
    "certificates",
    metavar="NAME",
    multiple=True,
    help="Log in client certificates with this common name. Servers need tls.user_ca_file.",
)
@file_option(
    "--password-file",
    "password_path",
    help="The file with the new password. If it does not exist, it is made with a random one. "
    "Default: print a random password, unless a new user has a certificate.",
)
def users(
    path: Path,
    action: str,
    name: str | None,
    *,
    read: Sequence[str],
    write: Sequence[str],
    databases: Sequence[str],
    admin: bool,
    certificates: tuple[str, ...],
    password_path: Path | None,
) -> None:
    """
    List the users in FILE, or change the user NAME. No server is asked.

    "add" makes a user, and FILE if need be; "remove" deletes one. "grant" and "revoke" give and
    take rights or certificates. --read, --write, --database and --certificate may be repeated.

    To change a password with no failed request, run "add-password", switch the clients over, and
    run "drop-old-passwords".

    Name FILE in the configuration: users_file = "FILE". After each change, run "multipaxos
    install", or copy it to each host. The servers load it within two seconds, and ignore it if
    the cluster has newer users. "touch" makes FILE the newest as it is.
    """
    unfit = [each for each in OPTIONS_OF["add"] if each not in OPTIONS_OF[action]]
    refuse_options(unfit, f"{{option}} does not go with {action}.")
    if (name is None) != (action in ("list", "touch")):
        raise BadInputError("Use 'users FILE', 'users FILE touch', or 'users FILE ACTION NAME'.")
    if action == "touch":
        with taking_turns(path.resolve().parent):
            text, _ = users_file.read_text_and_users(path, "FILE")
            _save(path, text, before=text)
        return
    if name is None:
        click.echo("\n".join(_lines_of(users_file.read_users(path, "FILE"))))
        return
    given = User(
        certificates=tuple(map(_text, certificates)),
        read=tuple(users_file.prefix_of(_text(each), "--read") for each in read),
        write=tuple(users_file.prefix_of(_text(each), "--write") for each in write),
        databases=tuple(DATABASES if "*" in databases else map(int, databases)),
        admin=admin,
    )
    if action in ("grant", "revoke") and given == User(databases=()):
        raise BadInputError(
            f"Say what to {action}: --read, --write, --database, --admin or --certificate."
        )
    if password_path is not None and password_path.resolve() == path.resolve():
        raise BadInputError(f"--password-file names {path}, the users' file: name another.")
    with taking_turns(path.resolve().parent):
        _edit(path, action, users_file.check_name(name, "NAME"), given, password_path)


def _text(typed: str) -> str:
    if not typed.isprintable():
        raise BadInputError(f"A prefix or a name must be printable UTF-8 text, not {typed!r}.")
    return typed


def _edit(path: Path, action: str, name: str, given: User, password_path: Path | None) -> None:
    """Perform *action* on the user *name* in the file *path*."""
    is_new = action == "add" and not os.path.lexists(path)
    text, found = ("", {}) if is_new else users_file.read_text_and_users(path, "FILE")
    if action == "add" and name in found:
        raise BadInputError(f"{path} has a user {name} already: change it with grant or revoke.")
    if action != "add" and name not in found:
        raise BadInputError(f"{path} has no user {name}, only {', '.join(found) or 'none'}.")
    user = _changed(found.get(name, User(databases=given.databases or (0,))), action, given)
    after = {**found, name: user}
    users_file.parse_users(users_file.written(after))  # Refuse what the servers would refuse.
    shown = None
    if "password_path" in OPTIONS_OF[action] and (password_path or not given.certificates):
        password = _new_password(password_path, user)
        after[name] = replace(user, passwords=(*user.passwords, hash_password(password)))
        shown = None if password_path else password
    if action == "remove":
        del after[name]
    _save(path, with_user(text, name, after.get(name)), before=text)
    if shown is not None:
        click.echo(f"The new password of {name}, which is shown only once:", err=True)
        click.echo(shown)


def _save(path: Path, text: str, *, before: str) -> None:
    """Write *text* as the newest edition of the file *path*, whose text was *before*."""
    text = stamped(text, before=before, now_milliseconds=wall_milliseconds())
    write_secret(path.resolve(), text, replaces=bool(before))
    digest = users_file.digest_of(users_file.parse_users(text))
    click.echo(f"{path} has the digest {digest} now. {how_to_spread(path)}.", err=True)


def _changed(user: User, action: str, given: User) -> User:
    """Return *user* after *action*, whose options are *given*; a new password is added later."""
    if action == "drop-old-passwords":
        return replace(user, passwords=user.passwords[-1:])
    is_revoked = action == "revoke"
    combine = _without if is_revoked else _with
    return replace(
        user,
        certificates=combine(user.certificates, given.certificates),
        read=combine(user.read, given.read),
        write=combine(user.write, given.write),
        databases=tuple(sorted(combine(user.databases, given.databases))),
        admin=not is_revoked if given.admin else user.admin,
    )


def _with(held: Sequence[T], given: Sequence[T]) -> tuple[T, ...]:
    return tuple(dict.fromkeys([*held, *given]))


def _without(held: Sequence[T], given: Sequence[T]) -> tuple[T, ...]:
    for each in given:
        if each not in held:
            raise BadInputError(
                f"Nothing was revoked: {str(each) or '*'!r} was not granted with that option. Name "
                "it as 'multipaxos users FILE' lists it."
            )
    return tuple(each for each in held if each not in given)


def _new_password(path: Path | None, user: User) -> str:
    """Return the password in the file *path*, which is made if need be; or a random one."""
    if path is None:
        return make_password()
    if not os.path.lexists(path):
        write_secret(path, f"{make_password()}\n", replaces=False)
        click.echo(f"{path} holds a new random password.", err=True)
    password = read_password(path, "--password-file")
    if any(matches(password.encode(), hashed) for hashed in user.passwords):
        raise BadInputError(f"The user has the password in {path} already: name a new file.")
    return password


def _lines_of(found: Users) -> list[str]:
    rows = [
        (
            name,
            len(user.passwords),
            " ".join(user.certificates) or "-",
            " ".join(f"{prefix}*" for prefix in user.read) or "-",
            " ".join(f"{prefix}*" for prefix in user.write) or "-",
            "yes" if user.admin else "no",
            "*"
            if user.databases == tuple(DATABASES)
            else " ".join(map(str, user.databases)) or "-",
        )
        for name, user in found.items()
    ]
    heading = "user", "passwords", "certificates", "read", "write", "admin", "databases"
    return [*table_lines([heading, *rows]), f"digest {users_file.digest_of(found)}"]
