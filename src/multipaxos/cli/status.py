"""``multipaxos status``: the state of every server."""

import json
import sys
import textwrap
from collections.abc import Iterator, Mapping
from typing import Any

import click
from rich.text import Text

from multipaxos.cli.alarms import (
    after_lost_majority,
    alarm_lines,
    alarms_of_cluster,
    can_decide,
    is_refusal,
    names,
    split_of,
    turnout_of,
    who_has,
    witnesses_of,
    wrapped,
)
from multipaxos.cli.entry import EXIT_FAILED, EXIT_NOT_DONE
from multipaxos.cli.failures import completed
from multipaxos.cli.output import GAP, open_console, table
from multipaxos.cli.parameters import timeout_option
from multipaxos.cli.statuses import Found, answered, ask_all, newest_of, release_of, survey
from multipaxos.cli.targets import Targets, cluster_options
from multipaxos.cli.valkey_status import in_words, with_keepers
from multipaxos.client import ClientError, OtherServerError
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.machines.register import Register
from multipaxos.trace import printable
from multipaxos.trace.colours import ERROR_STYLE, SERVES_STYLE, WAITS_STYLE, uid_style

COLUMNS = ("server", "state", "link", "value", "master", "lease", "promised", "accepted")
VALUE_WIDTH_MIN = 10
"""If the value's column would be narrower than this, paragraphs replace the table."""


@click.command()
@click.argument("uids", metavar="[SERVER]...", nargs=-1)
@click.option("--check", is_flag=True, help="Exit with code 3 if too few servers take part.")
@cluster_options(timeout=timeout_option(default=2.0))
def status(targets: Targets, uids: tuple[str, ...], check: bool) -> None:
    """
    Show each server's log position, value, master, lease, proposals and release, or only SERVER's.

    "link" is the newest log entry; "promised" and "accepted" refer to the next one. The sizes of
    the databases, any Valkeys and alarms are listed below. A server that cannot be asked is judged
    by what the others hear.

    Exit code 0: at least one of these servers answered. Exit code 1: none did, they belong to
    different clusters ("chains") or to a replaced one, or --check cannot tell. Exit code 3, only
    with --check: too few servers take part for a write to succeed.
    """
    if uids:
        targets = targets.only(",".join(uids))
    found = ask_all(targets) if uids else survey(targets)[1]
    print_statuses(with_keepers(found, targets), as_json=targets.as_json)
    if not answered(found) or split_of(found):
        sys.exit(EXIT_FAILED)
    if check and not (verdict := can_decide(survey(targets)[1] if uids else found)):
        sys.exit(EXIT_FAILED if verdict is None else EXIT_NOT_DONE)


def print_statuses(found: Found, *, as_json: bool) -> None:
    """Print the statuses *found*, for people or for programs."""
    if as_json:
        click.echo(json.dumps(json_of(found)))
        return
    console = open_console()
    for line in lines_of(found, console.width):
        console.print(line)
    turnout = turnout_of(found)
    if turnout is not None and turnout.spare < 0:
        click.echo(completed(after_lost_majority(found)))


def json_of(found: Found) -> dict[str, dict[str, Any]]:
    """Return the statuses *found* as JSON objects."""
    return {uid: _for_programs(uid, found) for uid in found}


def _for_programs(uid: str, found: Found) -> dict[str, Any]:
    answer = found[uid]
    if isinstance(answer, ClientError):
        return {"reachable": False, "reason": str(answer), "heard_by": witnesses_of(uid, found)}
    alarms = {**alarms_of_cluster(found), **(answer.get("alarms") or {})}
    return {"reachable": True, **answer, "release": release_of(answer), "alarms": alarms}


def lines_of(found: Found, width: int) -> list[Text]:
    """Return the statuses *found* as a table, or as paragraphs if *width* is too narrow for one."""
    lines = _table(found, width, shows_release=True) or [
        *(_table(found, width, shows_release=False) or _paragraphs(found, width)),
        *wrapped(releases_in_words(found), "", width),
    ]
    upgrade = wrapped(unfinished_upgrade(found), WAITS_STYLE, width)
    sizes = wrapped(_database_sizes(found), "", width)
    return [*lines, *upgrade, *sizes, *_valkey_lines(found), *alarm_lines(found, width)]


def _database_sizes(found: Found) -> str:
    statuses = [each for each in answered(found).values() if "database_bytes" in each]
    if not statuses:
        return ""
    sizes = newest_of(statuses)["database_bytes"]
    listed = ", ".join(f"database {number} has {_size(size)}" for number, size in sizes.items())
    return listed and f"Size: {listed}."


def _size(size_bytes: int) -> str:
    if size_bytes < MIB:
        return f"{size_bytes:,} bytes"
    return f"{size_bytes / MIB:,.1f} MiB"


def _valkey_lines(found: Found) -> Iterator[Text]:
    statuses = answered(found).values()
    for valkey in newest_of(statuses).get("valkeys", ()) if statuses else ():
        first, *keepers = in_words(valkey)
        yield from (Text(printable(line)) for line in (f"Valkey {first}", *keepers))


def releases_in_words(found: Found) -> str:
    """Say which server runs which release."""
    releases = {uid: release_of(each) for uid, each in answered(found).items()}
    said = "; ".join(who_has({uid: release for uid, release in releases.items() if release}))
    return said and f"Release {said}."


def unfinished_upgrade(found: Found) -> str:
    """Say so if a server has a newer state machine than the chain uses."""
    statuses = {uid: each for uid, each in answered(found).items() if each.get("rules")}
    if not statuses:
        return ""
    version = newest_of(statuses.values())["rules"].get("machine_version", 1)
    if all(each.get("machine_version", 1) <= version for each in statuses.values()):
        return ""
    holders = [uid for uid, answer in statuses.items() if answer.get("holds_version")]
    how = f"held at version {version} by {names(holders)}" if holders else f"at version {version}"
    return f"The chain is {how}: the upgrade is not finished."


# -- as a table, where there is room ---------------------------------------------------------------


def _table(found: Found, width: int, *, shows_release: bool) -> list[Text]:
    """Return the lines of a table; none if it does not fit into *width* columns."""
    rows = {uid: [_name(uid), *_cells(answer)] for uid, answer in answered(found).items()}
    titles = [Text(title, style="bold") for title in COLUMNS]
    titles[COLUMNS.index("value")] = Text(_kind(found), style="bold")
    if shows_release and releases_in_words(found):
        titles.append(Text("release", style="bold"))
        for uid, each in answered(found).items():
            rows[uid].append(Text(printable(release_of(each) or "-")))
    value = COLUMNS.index("value")
    widths = [
        max(each.cell_len for each in column) for column in zip(titles, *rows.values(), strict=True)
    ]
    room = width - len(GAP) * (len(widths) - 1) - sum(widths) + widths[value]
    if room < min(widths[value], VALUE_WIDTH_MIN):
        return []
    for row in (titles, *rows.values()):
        row[value].truncate(room, overflow="ellipsis")
    head, *others = table([titles, *rows.values()])
    lines = dict(zip(rows, others, strict=True))
    for uid, answer in found.items():
        if isinstance(answer, ClientError):
            name = _name(uid) + " " * (len(COLUMNS[0]) - len(uid))
            lines[uid] = Text.assemble(name, GAP, _absence(uid, answer, found))
            lines[uid].truncate(width, overflow="ellipsis")
    return [head] * bool(rows) + [lines[uid] for uid in found]


def _cells(answer: Mapping[str, Any]) -> list[Text]:
    return [
        _phase(answer),
        Text(str(answer["link"]) if answer["link"] >= 0 else "-"),
        Text(_value(answer)),
        Text(printable(answer["master"] or "-")),
        Text(_lease(answer) or "-"),
        Text(answer["promised"] or "-"),
        Text(answer["accepted"] or "-"),
    ]


# -- as paragraphs, on a narrow screen -------------------------------------------------------------


def _paragraphs(found: Found, width: int) -> Iterator[Text]:
    """Yield a few lines for each server, at most *width* wide."""
    for uid, answer in found.items():
        indent = " " * len(uid + GAP)
        head = Text.assemble(_name(uid), GAP)
        if isinstance(answer, ClientError):
            why, style = _absence(uid, answer, found)
            said = textwrap.wrap(why, max(20, width - len(indent)))
            yield Text.assemble(head, (said[0], style))
            yield from (Text(indent + line, style=style) for line in said[1:])
            continue
        yield Text.assemble(head, _phase(answer))
        is_lease = f", lease {_lease(answer)}" if answer["lease"] else ""
        value = Text(f"{indent}link {answer['link']}, {_kind(found)}: {_value(answer)}")
        value.truncate(width, overflow="ellipsis")
        yield value
        yield Text(f"{indent}master {printable(answer['master'] or '-')}{is_lease}")
        yield Text(
            f"{indent}promised {answer['promised'] or '-'}, accepted {answer['accepted'] or '-'}"
        )


# -- in words --------------------------------------------------------------------------------------


def _name(uid: str) -> Text:
    return Text(uid, style=uid_style(uid))


def _phase(answer: Mapping[str, Any]) -> Text:
    style = SERVES_STYLE if answer["phase"] == "serving" else WAITS_STYLE
    return Text(printable(answer["phase"]), style=style)


def _lease(answer: Mapping[str, Any]) -> str:
    lease = answer["lease"]
    return f"{lease['kind']} {lease['seconds_left']:.1f} s" if lease else ""


def _kind(found: Found) -> str:
    """Return the kind of value that the servers hold, if they agree on it."""
    kinds = {each.get("state") for each in answered(found).values()}
    kind = kinds.pop() if len(kinds) == 1 else None
    return printable(kind) if isinstance(kind, str) else "value"


def _value(answer: Mapping[str, Any]) -> str:
    if answer["value"] is None:
        return "-"
    shown = printable(answer["value"])
    # Other kinds describe their value in words, such as the number of keys.
    is_text = answer.get("state") == Register.kind and not answer.get("has_keys")
    return f'"{shown}"' if is_text else shown


def _absence(uid: str, error: ClientError, found: Found) -> tuple[str, str]:
    """Return why *uid* has no status, and the style; a missing non-member is not an error."""
    members = {one["uid"] for each in answered(found).values() for one in each.get("members") or ()}
    if witnesses := witnesses_of(uid, found):
        why = f"cannot be asked: {printable(str(error))}"
        return f"takes part (heard by {names(witnesses)}), but {why}", WAITS_STYLE
    if members and uid not in members:
        return f"not a member, and {_why_not(error)}", WAITS_STYLE
    return _why_not(error), ERROR_STYLE


def _why_not(error: ClientError) -> str:
    said = "belongs to another cluster" if isinstance(error, OtherServerError) else "not reachable"
    return f"{'runs, but cannot be asked' if is_refusal(error) else said}: {printable(str(error))}"
