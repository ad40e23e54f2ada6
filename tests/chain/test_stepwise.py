"""Tests stepwise transactions, whose watchers see every write and not only the final value."""

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.pipelines import mark_stepwise, pack_conditional_transaction
from multipaxos.machines.state_machine import changes_of
from multipaxos.machines.version_gates import SinceVersion


def test_only_a_marked_transaction_of_a_new_enough_machine_shows_its_steps() -> None:
    """In an older version, all releases must number the changes in the same way."""
    writes = [("SET", "k", "1"), ("SET", "k", "2")]
    marked = pack_conditional_transaction((), mark_stepwise(writes))
    plain = pack_conditional_transaction((), writes)
    unmet_precondition = ("WATCHED", "k", "0")
    failed = pack_conditional_transaction([unmet_precondition], mark_stepwise(writes))
    key_value_machine = Dictionary()
    new = PipelinedMachine(key_value_machine)  # Adds pipelines and transactions.
    old = new.of_version(SinceVersion.STEPWISE_CHANGES - 1)

    assert changes_of([marked], new.initial(), new) == (("k", "1"), ("k", "2"))
    assert changes_of([marked], old.initial(), old) == (("k", "2"),)
    assert changes_of([plain], new.initial(), new) == (("k", "2"),)
    assert changes_of([failed], new.initial(), new) == ()
