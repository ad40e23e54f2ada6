"""Users' tests replace a store with a mock, and still build their recipes and dicts on it."""

from unittest.mock import AsyncMock, MagicMock, Mock, create_autospec

import pytest

from multipaxos import ReplicatedDict, Store
from multipaxos.recipes import AsyncLock, Lock, Queue


@pytest.mark.parametrize(
    "recipe, store",
    [(Lock, Mock()), (Queue, MagicMock()), (Lock, Mock(spec=Store)), (AsyncLock, AsyncMock())],
)
def test_a_recipe_takes_a_mock(recipe, store):
    assert recipe(store, key="job").store is store


@pytest.mark.parametrize("store", [Mock(spec=Store), create_autospec(Store, instance=True)])
def test_a_dict_reads_from_a_mock_of_a_store(store):
    store.get = Mock(return_value="1")

    assert ReplicatedDict(store, "stock/", type=int).get("nails") == 1


def test_a_dict_refuses_a_wrapper_whose_atomic_functions_it_could_not_join():
    with pytest.raises(TypeError, match="needs a store"):
        ReplicatedDict(Mock(wraps=Mock(spec=Store)), "stock/")
