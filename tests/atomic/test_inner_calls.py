"""Tests that half of an inner atomic function is never committed."""

from contextlib import suppress
from dataclasses import dataclass

import pytest

from multipaxos import ReplicatedDict
from multipaxos.objects.codecs.typed import TypedCodec


@dataclass
class Account:
    balance: int


@pytest.fixture
def accounts(store):
    accounts = ReplicatedDict(store, "accounts/", type=Account)
    accounts.update(firm=Account(100), ada=Account(0))
    return accounts


@pytest.mark.parametrize(
    "write",
    [
        lambda accounts, _: accounts.update(new=Account(1)),
        lambda accounts, _: accounts.pop("ada"),
        lambda accounts, _: accounts.expire("ada", 60),
        lambda accounts, _: setattr(accounts["ada"], "balance", 1),
        lambda accounts, _: setattr(accounts["firm"], "balance", 1),
        lambda _, firm: setattr(firm, "balance", 1),
        lambda _, firm: setattr(firm, "balance", 100),
    ],
)
def test_nothing_is_committed_if_an_inner_function_raises_after_a_write(store, accounts, write):
    @store.atomic
    def outer():
        firm = accounts["firm"]
        firm.balance -= 10

        @store.atomic
        def inner():
            write(accounts, firm)
            raise LookupError("nobody")

        with suppress(LookupError):
            store.atomic(inner)()

    with pytest.raises(TypeError, match=r"nothing was written.*nobody.*check before") as raised:
        outer()

    assert isinstance(raised.value.__cause__, LookupError)
    assert accounts == {"firm": Account(100), "ada": Account(0)}


def make_payroll(store, accounts):
    @store.atomic
    def pay(name):
        firm, employee = accounts["firm"], accounts[name]
        firm.balance -= 1
        employee.balance += 1

    @store.atomic
    def pay_all(names):
        accounts.get_many("firm", *names)
        for name in names:
            with suppress(KeyError):
                pay(name)

    return pay_all


def test_an_inner_function_that_raises_before_it_writes_may_be_skipped(store, accounts):
    make_payroll(store, accounts)(["ada", "nobody", "ada", "nobody"])

    assert accounts == {"firm": Account(98), "ada": Account(2)}


def test_an_exception_that_is_not_caught_arrives_as_it_is(store, accounts):
    inner = store.atomic(lambda: (accounts.pop("ada"), 1 / 0))

    with pytest.raises(ZeroDivisionError):
        store.atomic(lambda: [inner()])()

    assert "ada" in accounts


def test_a_loop_of_inner_calls_takes_linear_work(store, accounts, monkeypatch):
    dumped = []
    dump = TypedCodec.dump
    monkeypatch.setattr(TypedCodec, "dump", lambda *both: dumped.append(None) or dump(*both))

    def count_dumps(size):
        names = [*map(str, range(size))]
        accounts.update(dict.fromkeys(names, Account(0)))
        dumped.clear()
        make_payroll(store, accounts)([*names, "nobody"])
        return len(dumped)

    assert count_dumps(200) < 4.5 * count_dumps(50)
