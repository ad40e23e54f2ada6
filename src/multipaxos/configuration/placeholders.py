"""
Recognizes a text that only says where a secret is, and was given in place of the secret.

Such a text stands in a repository, so it protects nothing. Its signs alone do not give it away,
because a random secret may begin with ``$``, and in base64 with ``/``. But it consists of words.
"""

import os
import re

PLACEHOLDER_KINDS = "the name of a variable or a file, or a text that nothing has expanded"

_EXPRESSION = re.compile(r"\$?\$(\(.*\)|\{.*\})|\{\{.*\}\}|<%.*%>", re.DOTALL)
"""An expression of a shell or a template, whatever it contains."""
_SIGN = re.compile(
    r"""
    ^\$([A-Z$]|.*(?i:_|secret|password))  # $NAME
    | ^[%<{(\#@`].*[%>})\#@`]$            # %NAME%, <name>, {name} and so on
    | [$%][({] | \{\{                     # An expression inside a longer text
    | ^[.~]*/ | :[/\\]                    # A path, or a reference to a secret manager
    | _(SECRET|PASSWORD|KEY|TOKEN) | (SECRET|PASSWORD)_
    """,
    re.VERBOSE,
)
_SEPARATORS = re.compile(r"[\s$%#@<>{}()`~./\\:|_-]+")
_WORDS = re.compile(r"([A-Z]+|[a-z]*([A-Z][a-z]{2,})*|k8s)\d*")
"""A word, or several in camel case, and perhaps a number."""


def is_placeholder(text: str) -> bool:
    """Return whether *text* is a variable, a template's placeholder or a file's path."""
    # Unlike pathlib, isfile raises for no text.
    if any(separator in text for separator in "/\\") and os.path.isfile(text):  # noqa: PTH113
        return True
    unquoted = text.strip("'\"")  # Docker's env files pass quotes on.
    if _EXPRESSION.fullmatch(unquoted):
        return True
    consists_of_words = all(map(_WORDS.fullmatch, _SEPARATORS.split(unquoted)))
    return consists_of_words and bool(_SIGN.search(unquoted))
