"""
The CLI commands that read and change values: set, get, cas, delete and execute.

Each executes one command of the state machine, like the client library's method of the same name.
``TargetServers`` holds the common options:
which servers to contact, and how to print the result.
"""

from typing import Any

import click

from multipaxos.cli.cluster_access.hints import argument_count_error
from multipaxos.cli.cluster_access.printing import (
    exit_as_not_done,
    print_result,
    print_write_result,
)
from multipaxos.cli.cluster_access.requests import connect_for_request, execute_any, execute_for_key
from multipaxos.cli.cluster_access.targets import ClientCommand, TargetServers, client_options
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.parameters import quote_truncated
from multipaxos.cli.framework.result_formatting import result_lines, value_lines
from multipaxos.client.calls import compare_and_set_command
from multipaxos.client.wire import strings_to_bytes
from multipaxos.machines.json_values import result_to_json


@click.command(cls=ClientCommand)
@click.argument("arguments", metavar="KEY VALUE", nargs=-1, required=True)
@click.option("--nx", is_flag=True, help="Set the key only if it does not exist.")
@click.option("--xx", is_flag=True, help="Set the key only if it exists.")
@client_options
def set(targets: TargetServers, arguments: tuple[str, ...], nx: bool, xx: bool) -> None:  # noqa: A001
    """
    Set the value of KEY.

    Put -- before a VALUE that begins with a dash and is no number: multipaxos set KEY -- -x

    Exit code 0: the value is set, on a majority of the servers. Exit code 3: it is not set, because
    of --nx or --xx. Exit code 1: no server answered, the servers refused, or the outcome is
    unknown; the message says which.
    """
    match arguments:
        case [_] if nx or xx:
            raise BadInputError("--nx and --xx need a key: give KEY and VALUE.")
        case [_, _] if nx and xx:
            raise BadInputError("--nx and --xx exclude each other: use one of them.")
        case [_] | [_, _]:  # A user's state machine may take no key.
            key = arguments[0] if len(arguments) > 1 else None
        case _:
            raise argument_count_error("set", "KEY and VALUE", arguments)
    flags = []
    if nx:
        flags.append("NX")
    if xx:
        flags.append("XX")
    chosen = execute_for_key(targets, key, "SET", *arguments, *flags)
    why_not = "the key exists" if nx else "the key does not exist"
    print_write_result(targets, chosen, key, why_not=why_not)


@click.command(cls=ClientCommand)
@click.argument("key", required=False)
@click.option("--stale", is_flag=True, help="Read what one server has, even if it is out of date.")
@click.option("--raw", is_flag=True, help="Print the exact bytes, without a newline.")
@client_options
def get(targets: TargetServers, key: str | None, stale: bool, raw: bool) -> None:
    """
    Read the value of KEY, or the one without a key.

    The read is linearizable: it sees every value that was written before it began. Control
    characters are printed as escapes, and so are bytes that are not UTF-8; --raw and --json print
    the exact value.

    With --stale, one server answers from its own state, without asking the others. That works
    without a majority, but the value may be out of date. Standard error says which server answered,
    and how far it has got.

    Exit code 0: the value was read, or there is none, which a message on standard error says. Exit
    code 1: no server answered in time.
    """
    if raw and targets.as_json:
        raise BadInputError("--raw and --json exclude each other: use one of them.")
    keys = () if key is None else (key,)
    if not stale:
        chosen = execute_for_key(targets, key, "GET", *keys, is_read=True)
        _print(targets, raw, link=chosen.link, key=key, value=chosen.result)
        return
    with connect_for_request(targets, *keys, key=key, is_read=True) as store:
        stale_read = store.stale_get(*keys)
    server = targets.name_of(stale_read.server)
    _print(
        targets,
        raw,
        link=stale_read.link,
        key=key,
        value=stale_read.value,
        stale=True,
        server=server,
    )
    if not targets.as_json:
        source = f"read from server {server}, as of link {stale_read.link}"
        click.echo(f"stale: {source}; a newer value may exist", err=True)


def _print(targets: TargetServers, raw: bool, **fields: Any) -> None:
    value = fields["value"]
    if value is None and not targets.as_json:
        if fields["key"] is None:
            click.echo("no value has been set yet", err=True)
        else:
            click.echo(f"there is no key {quote_truncated(fields['key'])}", err=True)
        return
    output: str | bytes
    if raw and isinstance(value, str):
        output = strings_to_bytes(value)
    else:
        output = "\n".join(value_lines(value))
    # If printing fails, the error says what was *done* nevertheless.
    print_result(targets, output, done="The value was read", **fields)


@click.command(cls=ClientCommand)
@click.argument("arguments", metavar="KEY [EXPECTED] NEW", nargs=-1, required=True)
@click.option("--absent", is_flag=True, help="Set NEW only if there is no value yet.")
@client_options
def cas(targets: TargetServers, arguments: tuple[str, ...], absent: bool) -> None:
    """
    Set the value of KEY to NEW if it is EXPECTED: an atomic compare-and-set.

    If several clients expect the same value, only one succeeds, unless that value is set again.
    With --absent there is no EXPECTED: NEW is set only if there is no value yet.

    Exit code 0: NEW is set, on a majority of the servers. Exit code 3: the value was not as
    expected and is unchanged. Exit code 1: no server answered, the servers refused, or the outcome
    is unknown; the message says which.
    """
    if absent:
        command_name = "cas --absent"
        expected_usage = "KEY and NEW"
        value_count = 1
    else:
        command_name = "cas"
        expected_usage = "KEY, EXPECTED and NEW"
        value_count = 2
    if not value_count <= len(arguments) <= value_count + 1:
        raise argument_count_error(command_name, expected_usage, arguments)
    key = arguments[0] if len(arguments) > value_count else None
    # An expected value of None means that there must be no value yet.
    operands = (*arguments[:-1], None, arguments[-1]) if absent else arguments
    chosen = execute_for_key(targets, key, *compare_and_set_command(*operands))
    why_not = "there is a value" if absent else "the value is not as expected"
    print_write_result(targets, chosen, key, why_not=why_not)


@click.command(cls=ClientCommand)
@click.argument("keys", metavar="KEY...", nargs=-1, required=True)
@client_options
def delete(targets: TargetServers, keys: tuple[str, ...]) -> None:
    """
    Delete KEYs, all in one step.

    Exit code 0: none of the keys exists any more; the output says how many existed. Exit code 1: no
    server answered, the servers refused, or the outcome is unknown; the message says which.
    """
    chosen = execute_for_key(targets, keys[0], "DEL", *keys)
    count = len(dict.fromkeys(keys))
    noun = "key" if count == 1 else "keys"
    message = f"deleted {chosen.result} of {count} {noun}"
    print_result(
        targets,
        f"{message}: link {chosen.link}",
        done=f"The keys were deleted, in link {chosen.link}",
        link=chosen.link,
        keys=list(keys),
        result=chosen.result,
    )


@click.command(cls=ClientCommand)
@click.argument("command")
@click.argument("arguments", metavar="[ARGUMENT]...", nargs=-1)
@client_options
def execute(targets: TargetServers, command: str, arguments: tuple[str, ...]) -> None:
    """
    Execute any COMMAND of the servers' state machine, such as INCR, MGET, KEYS, or your own.

    The result looks as in the shell: (integer) 3, "text", (nil), 1) "first". --json prints it
    exactly. Put -- before an ARGUMENT that begins with a dash and is no number.

    Exit code 0: done, on a majority of the servers. Exit code 3: the command's condition did not
    hold. Exit code 2: the command does not exist, has the wrong arguments, or does not fit the
    value. Exit code 1: no server answered, the servers refused, or the outcome is unknown; the
    message says which.
    """
    with connect_for_request(targets, command, *arguments) as store:
        chosen = execute_any(targets, store, (command, *arguments))
    if chosen.result is not False or targets.as_json:
        print_result(
            targets,
            "\n".join(result_lines(chosen.result)),
            done=f"It was done, in link {chosen.link}",
            link=chosen.link,
            result=result_to_json(chosen.result),
        )
    if chosen.result is False:
        exit_as_not_done(targets, "its condition did not hold")
