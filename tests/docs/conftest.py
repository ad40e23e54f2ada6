"""The pytest option that updates the generated parts of the documentation."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite-docs",
        action="store_true",
        help="write what the documents' programs print now into them; then read the difference",
    )
