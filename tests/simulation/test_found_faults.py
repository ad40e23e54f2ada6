"""Runs in which campaigns found faults of the protocol."""

from multipaxos.instruments.simulation.random_run import RandomRun, RunPlan


def test_a_catch_up_that_removes_the_master_adds_no_time() -> None:
    """The successor proposes at once, and must count from the catch-up (NeverEarly, I13)."""
    plan = RunPlan(
        seed=731452341,
        seconds=3,
        faults="cruel",
        master=True,
        state="dictionary",
        clients=8,
        rate=50,
        founded=True,
        spares=1,
        variety=709114818,
    )

    assert RandomRun(plan).play().answered
