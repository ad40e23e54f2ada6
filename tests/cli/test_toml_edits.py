"""Tests that commands edit TOML files, such as the users file, in any layout and keep comments."""

from dataclasses import replace

import pytest
import tomlkit
from packaging.version import Version

from multipaxos.cli.framework.toml_edits import edit_toml, with_user
from multipaxos.configuration.users import User, parse_users

LAYOUTS = {
    "tables": "[users.a]\nread = ['x']\nadmin = true\n\n# kept\n[users.b]\nadmin = true\n",
    "quoted": "[ users . 'a' ]\n  read = [\n'x',\n]\n# kept\n[users.\"b\"]\n\t'admin' = true\n",
    "bare": "[users.a]\n# kept\n[users.b]\n",
    "parent last": "[users.a]\nadmin = true\n# kept\n[users]\nb.admin = true\n",
    "inline": "# kept\nusers = { a = { read = ['x'], admin = true }, b = { admin = true } }\n",
    "inline users": "[users]\na = { read = ['x'], admin = true }\n# kept\nb = {}\n",
    "dotted": "users.a.read = ['x']\n# kept\nusers.b.admin = true\nusers.a.admin = true\n",
    "dotted users": "[users]\na.read = ['x']\na.admin = true\n# kept\nb.admin = true\n",
    "dotted to inline": "users.a = { admin = true }\n# kept\nusers.b = { read = ['x'] }\n",
    "dotted in inline": "# kept\nusers = { a.read = ['x'], a.admin = true, b.admin = true }\n",
}


@pytest.mark.parametrize("ending", ["\n", ""])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_users_are_edited_in_any_layout(layout: str, ending: str) -> None:
    if layout == "dotted in inline" and Version(tomlkit.__version__) < Version("0.15.3"):
        pytest.xfail("with this tomlkit, the command asks for headings instead")
    text = LAYOUTS[layout].rstrip() + ending
    before = parse_users(text)
    for name in ("a", "b", "c@example.org"):
        granted = replace(before.get(name, User()), read=("y",), write=('"\\é#',), databases=(1,))
        for user in (granted, User(), None):
            changed = with_user(text, name, user)

            assert parse_users(changed) == {k: v for k, v in {**before, name: user}.items() if v}
            assert "# kept\n" in changed
    assert parse_users(with_user(with_user(text, "a", None), "b", None)) == {}


def test_a_comment_stays_above_its_table() -> None:
    text = "[servers.A]\nx = 1\n\n# Ours\n[tls]\n\n[servers.B]\nx = 2\n"

    for keys, value in (("A", None), ("Ay", 2), ("C", {"x": 3})):
        assert "\n# Ours\n[tls]\n" in edit_toml(text, ("servers", *keys), value)


@pytest.mark.parametrize("items", [["x", "y", "z"], ["a", "x"], ["x"], ["z", "x", "y"]])
def test_comments_within_an_array_stay(items: list[str]) -> None:
    text = "read = [\n  # first\n  'x', # beside\n  # second\n  'y'\n]\n"

    changed = edit_toml(text, ("read",), items)

    assert all(f"# {word}" in changed for word in ("first", "beside", "second"))


def test_a_prefix_without_its_star_keeps_its_comment() -> None:
    """``x/`` and ``x/*`` grant access to the same key prefix."""
    text = "[users.a]\nread = [\n  'x/', # ticket\n]\n"

    assert "'x/', # ticket" in with_user(text, "a", User(read=("x/", "y/")))
