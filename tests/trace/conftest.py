"""Adds the pytest option that regenerates the golden files of the sequence diagrams."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite-diagrams",
        action="store_true",
        help="write the diagrams as they are drawn now; then look at the difference",
    )
