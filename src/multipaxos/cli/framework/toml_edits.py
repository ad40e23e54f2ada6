"""
Edits TOML files that people also edit by hand, keeping their comments and layout.

tomlkit makes the edits. It counts the comment above a heading as part of the table before it, so
the code here keeps such a comment from being deleted with that table, or moved from its heading.
"""

import tomllib
from collections.abc import Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any

import tomlkit
from tomlkit.container import Container
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import Array, InlineTable, Table

from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.configuration.users import User, parse_users, user_to_table


def edit_toml(text: str, keys: Sequence[str], value: object) -> str:
    """
    Return *text* with *value* at the path *keys*, or without that key if *value* is None.

    The result is checked with the parser that the servers use. Raises BadInputError if it is wrong.
    """
    expected = tomllib.loads(text)
    *parent_keys, key = keys
    table = _table_at(expected, parent_keys)
    if table.get(key) == value:
        return text
    with suppress(TOMLKitError, tomllib.TOMLDecodeError):
        if value is None:
            del table[key]
            document = tomlkit.parse(text)
            _remove(document, keys)
            text = document.as_string()
            if not table and parent_keys:
                # A table without a heading of its own vanishes with its last key.
                text = edit_toml(text, parent_keys, {})
        else:
            table[key] = value
            text = _set_key(text, keys, value)
        if tomllib.loads(text) == expected:
            return text
    raise BadInputError(
        f"{'.'.join(keys)} cannot be changed as the file is written: give each table a [heading]."
    )


def with_user(text: str, name: str, user: User | None) -> str:
    """Return the users file *text* with this *user* as *name*; None removes the user."""
    existing = parse_users(text).get(name) if text else None
    if existing is None or user is None:
        return edit_toml(text, ("users", name), user and user_to_table(user))
    old = user_to_table(existing)
    new = user_to_table(user)
    written = tomllib.loads(text)["users"][name]
    for key in new | old:
        value = new.get(key)
        if old.get(key) != value:
            if key in ("read", "write") and isinstance(value, list):
                # A key prefix written without the optional "*" keeps its spelling and its comment.
                original_spelling = {
                    f"{prefix.removesuffix('*')}*": prefix for prefix in written.get(key, ())
                }
                value = [original_spelling.get(prefix, prefix) for prefix in value]
            text = edit_toml(text, ("users", name, key), value)
    return text


def _set_key(text: str, keys: Sequence[str], value: object) -> str:
    if isinstance(value, dict):
        # A new table goes to the end, where it separates no comment from its subject. TOML allows
        # that unless the table's parent is inline.
        new: dict[str, Any] = {}
        _table_at(new, keys).update(value)
        extended = f"{text.rstrip()}\n\n{tomlkit.dumps(new)}"
        with suppress(tomllib.TOMLDecodeError):
            tomllib.loads(extended)
            return extended
    document = tomlkit.parse(text)
    table = _table_at(document, keys[:-1])
    comments = _pop_last_comments(table) if isinstance(table, Table) else ""
    if isinstance(value, list) and isinstance(table.get(keys[-1]), Array):
        _change_items(table[keys[-1]], value)
    else:
        table[keys[-1]] = value
    if comments:
        table.add(tomlkit.ws(comments))
    return document.as_string()


def _change_items(array: Array, items: list[Any]) -> None:
    """Change *array* in place to hold *items*. Replacing it would lose the comments inside."""
    for index, item in enumerate(items):
        if item in [*array][index:]:  # An older tomlkit cannot slice an array.
            while array[index] != item:
                del array[index]
        else:
            array.insert(index, item)
    while len(array) > len(items):
        del array[len(items)]


def _remove(container: Container, keys: Sequence[str]) -> None:
    """Remove the path *keys*. Dotted keys and scattered tables occur in *container* repeatedly."""
    for index, (key, item) in enumerate(container.body):
        if key is None or key.key != keys[0]:
            continue
        if len(keys) == 1:
            comments = _pop_last_comments(item) if isinstance(item, Table) else ""
            replacement = comments if comments.strip() else ""
            container.body[index] = None, tomlkit.ws(replacement)
        elif isinstance(item, InlineTable):
            del _table_at(item, keys[1:-1])[keys[-1]]
        else:
            _remove(item.value, keys[1:])


def _pop_last_comments(table: Table) -> str:
    """Remove and return what follows the last key: tomlkit puts the next table's comments there."""
    body = table.value.body
    last = [item for _, item in takewhile(lambda line: line[0] is None, reversed(body))]
    del body[len(body) - len(last) :]
    return "".join(item.as_string() for item in reversed(last))


def _table_at(table: Any, keys: Sequence[str]) -> Any:
    for key in keys:
        table = table.setdefault(key, {})
    return table
