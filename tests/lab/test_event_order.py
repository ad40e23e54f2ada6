"""The lab shows a vote before its consequences."""

from multipaxos.instruments.lab.run_json import script_run_to_json
from multipaxos.instruments.lab.script_runner import run_script

DECISION_SCRIPT = (
    "propose A x\ndeliver A->B Prepare, B->A Promise\ndeliver A->B Accept\ndeliver B->A Accepted\n"
)


def test_a_value_is_chosen_after_the_vote_that_chose_it() -> None:
    """The simulator detects the choice at the disk write, before the "accepted" event."""
    run = script_run_to_json(run_script(DECISION_SCRIPT))

    kinds = [event["kind"] for event in run["events"]]
    (decision,) = run["decisions"]
    index = decision["event"]
    assert kinds[index - 2 : index + 1] == ["saved", "accepted", "chosen"]
    assert run["events"][index - 1]["server"] == "B"


def test_an_invariant_breaks_after_the_vote_that_breaks_it() -> None:
    # The script command "bug" injects a deliberate bug into the servers.
    run = script_run_to_json(
        run_script(f"bug no-phase-one\npropose A x\npropose B y\n{CONFLICTING_ACCEPTS}")
    )

    kinds = [event["kind"] for event in run["events"]]
    index = next(
        v["event"] for v in run["violations"] if str(v["name"]).startswith("I1 ") and v["link"] == 1
    )
    assert kinds[index - 3 : index + 1] == ["saved", "accepted", "chosen", "violated"]


CONFLICTING_ACCEPTS = "deliver A->C Accept\ndeliver B->A Accept\n"
