"""A plugin that leaves most cases of a test marked ``sampled`` to the release check."""

from collections import Counter

import pytest


@pytest.hookimpl(tryfirst=True)  # Before pytest selects by markers.
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """With ``sampled(every=3)``, mark all cases ``release`` but the first, the fourth and so on."""
    earlier_cases: Counter[str] = Counter()
    for item in items:
        if marker := item.get_closest_marker("sampled"):
            test = item.nodeid.partition("[")[0]
            if earlier_cases[test] % marker.kwargs["every"]:
                item.add_marker("release")
            earlier_cases[test] += 1
