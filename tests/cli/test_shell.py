"""Tests ``multipaxos shell``, a REPL like redis-cli: tokenizing, output, hints and piped input."""

import doctest
import json
from types import ModuleType

import pytest
from click.testing import CliRunner, Result
from hypothesis import given
from hypothesis import strategies as st
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document
from tests.cli.loopback_cluster import LoopbackCluster
from tests.client.fake_cluster import HANG

from multipaxos.cli import main
from multipaxos.cli.cluster_access.hints import usage_hint
from multipaxos.cli.framework import result_formatting
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.result_formatting import quote_string, result_lines
from multipaxos.cli.repl import prompt, tokenizer
from multipaxos.cli.repl.prompt import NameCompleter, remaining_usage
from multipaxos.cli.repl.tokenizer import split_line
from multipaxos.client.protocol.error_messages import classify_error
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Failure

SET_USAGE = "SET key value [NX | XX] [GET]"
UNCLOSED_QUOTE_ERROR = (
    "The quote ' is not closed. If it belongs to a word, put the word in double quotes."
)


@pytest.mark.parametrize("module", [result_formatting, prompt, tokenizer])
def test_examples_in_docstrings_hold(module: ModuleType) -> None:
    assert doctest.testmod(module).failed == 0


# -- tokenizing ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "line, arguments",
    [
        ("", []),
        ("  get \t k \n", ["get", "k"]),
        ("set k ''", ["set", "k", ""]),
        (r"keys h\*llo", ["keys", r"h\*llo"]),
        (r"""'a "b" \n' "a 'b' \n" """, [r'a "b" \n', "a 'b' \n"]),
        ("""a" b"'c d'e""", ["a bc de"]),
        (r'"\x1b\u20ac\U0001f600\\\"\t\r"', ['\x1b\u20ac\U0001f600\\"\t\r']),
        ("a\u00a0b", ["a\u00a0b"]),
    ],
)
def test_a_line_is_split_into_arguments(line: str, arguments: list[str]) -> None:
    assert split_line(line) == arguments


@pytest.mark.parametrize(
    "line, message",
    [
        (
            "set k it's",
            UNCLOSED_QUOTE_ERROR,
        ),
        (
            'set k 12"',
            'The quote " is not closed. If it belongs to a word, put the word in s',
        ),
        (r'set k "\"', 'The quote " is not closed'),
        (r'set k "C:\dir"', r"Unknown escape \d in double quotes: write \\ for a backslash."),
        (r'set k "\x1"', r"Unknown escape \x in"),
        (r'set k "\U00110000"', r"Unknown escape \U00110000 in"),
    ],
)
def test_invalid_quoting_is_refused(line: str, message: str) -> None:
    with pytest.raises(BadInputError) as refused:
        split_line(line)

    assert message in str(refused.value)


@given(st.lists(st.text(st.characters(exclude_categories=["Cs"]))))
def test_quoted_output_can_be_typed_back(texts: list[str]) -> None:
    quoted = " ".join(map(quote_string, texts))

    assert split_line(quoted) == texts
    assert quoted.isprintable()


# -- results ---------------------------------------------------------------------------------------


def test_each_kind_of_result_looks_different() -> None:
    lines = [
        result_lines(result) for result in (True, False, None, 3, "3", "", (), Failure("ERR no"))
    ]

    assert [line for (line,) in lines] == [
        "OK",
        "(not done)",
        "(nil)",
        "(integer) 3",
        '"3"',
        '""',
        "(empty list)",
        "(error) ERR no",
    ]


def test_list_numbers_are_aligned() -> None:
    assert result_lines((*"abcdefghi", ("x", "y")))[8:] == [
        ' 9) "i"',
        '10) 1) "x"',
        '    2) "y"',
    ]


def test_hints_name_what_is_wrong() -> None:
    usages = {"SET": SET_USAGE}

    assert usage_hint("SET", classify_error("syntax error"), usages) == f" Usage: {SET_USAGE}"
    assert usage_hint("SET", classify_error("no such key 'syntax error'"), usages) == ""
    assert (
        usage_hint("FLY", classify_error("unknown command 'FLY'"), usages)
        == " Known commands: SET."
    )
    assert usage_hint("FLY", classify_error("unknown command 'FLY'"), {}) == ""


@pytest.mark.parametrize(
    "arguments, rest",
    [
        (["set"], "key value [NX | XX] [GET]"),
        (["set", "k", "v"], "[NX | XX] [GET]"),
        (["set", "k", "v", "NX"], "[NX | XX] [GET]"),
    ],
)
def test_the_hint_shows_the_remaining_arguments(arguments: list[str], rest: str) -> None:
    assert remaining_usage(SET_USAGE, arguments) == rest
    assert remaining_usage("GET", ["get"]) == ""


@pytest.mark.parametrize(
    "typed, names",
    [
        ("", ["SET", "status", "help"]),
        ("s", ["SET", "status"]),
        ("ST", ["status"]),
        ("help s", ["SET", "status"]),
        ("set s", []),
        ("help set s", []),
    ],
)
def test_command_names_are_completed(typed: str, names: list[str]) -> None:
    completer = NameCompleter({"SET": SET_USAGE, "status": "status", "help": "help [command]"})

    completions = list(completer.get_completions(Document(typed), CompleteEvent()))

    assert [completion.text for completion in completions] == names
    assert all(completion.display_meta_text for completion in completions)


# -- a pipe ----------------------------------------------------------------------------------------


def run(cluster: LoopbackCluster, lines: str | bytes, *options: str) -> Result:
    """Pipe *lines* into the shell."""
    path = str(cluster.config_path)
    return CliRunner().invoke(main, ["shell", "--config", path, *options], input=lines)


def test_a_pipe_has_no_prompt(dictionary: LoopbackCluster) -> None:
    result = run(dictionary, 'set k "two words"\n\nget k\nMGET k no\nhelp get\nquit\nget k\n')

    assert result.stdout == (
        'OK  link 1\n"two words"  link 2\n1) "two words"\n2) (nil)\nlink 3\nGET key\n'
    )
    assert result.stderr == ""
    assert result.exit_code == 0


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_commands_are_read_as_notepad_and_powershell_save_them(
    dictionary: LoopbackCluster, encoding: str
) -> None:
    result = run(dictionary, "set k größer\r\nget k\r\n".encode(encoding))

    assert (result.exit_code, result.stderr) == (0, "")
    assert "größer" in result.stdout


def test_a_failure_names_its_line_and_later_lines_still_run(dictionary: LoopbackCluster) -> None:
    lines = b"cas k a b\nfly\nset k 'v\nincr\nhelp fly\nstatus now\nget k \xff\nset k v\n"

    result = run(dictionary, lines)

    assert result.stdout == "(not done)  link 1\nOK  link 2\n"
    assert result.stderr.splitlines() == [
        "line 2: Unknown command 'FLY'. Type \"help\" for the list.",
        f"line 3: {UNCLOSED_QUOTE_ERROR}",
        "line 4: Wrong number of arguments for 'incr' command. Usage: INCR key",
        'line 5: There is no command "fly". Type "help" for the list.',
        "line 6: Usage: status",
        "line 7: Wrong number of arguments for 'get' command. Usage: GET key",
    ]
    assert result.exit_code == 3


def test_an_unknown_outcome_stops_the_remaining_lines(register: LoopbackCluster) -> None:
    """Later lines may depend on this one, and would time out, too."""
    for server in register.by_uid.values():
        server.scripted_replies.extend([HANG] * 200)

    result = run(register, "set a\nset b\n", "--timeout", "0.3")

    assert result.stderr.startswith("line 1: outcome unknown")
    assert result.stderr.count("\n") == 1
    assert result.exit_code == 1


def test_a_pipe_can_give_json(dictionary: LoopbackCluster) -> None:
    result = run(dictionary, "mset a 1 b 2\nmget a b c\nfly\n", "--json")

    assert [json.loads(line) for line in result.stdout.splitlines()] == [
        {"link": 1, "result": True},
        {"link": 2, "result": ["1", "2", None]},
    ]
    (error,) = map(json.loads, result.stderr.splitlines())
    assert (error["error"], error["line"]) == ("command", 3)
    assert result.exit_code == 2


def test_help_names_all_commands(register: LoopbackCluster) -> None:
    assert run(register, "help\n").stdout.splitlines() == [
        *(form.usage for form in Register.forms.values()),
        "help [command]",
        "quit",
        "status",
        "watch [key]",
    ]
