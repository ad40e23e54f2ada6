"""The hint for a failed run names the step that went wrong, and guesses nothing."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.attack.mistakes import LOAD_VOTE, MISTAKES, SAVE_RAISED_PROMISE, SAVE_VOTE, Mistake
from tests.attack.support import (
    SOLUTION_WITHOUT_QUORUM,
    run_attack,
    untaught_words,
    write_server,
    write_solution,
)

from multipaxos.cli import main
from multipaxos.instruments.course.hints import hint_for

pytestmark = pytest.mark.slow

LOWER_VOTE = r"and then accepted the lower ballot \S+ "
CAUSES = {
    "own value although one was reported": "a value that no promise reported",
    "any reported value, not the highest": "a value that was accepted under a lower ballot",
    "accept not compared with the promise": f"{LOWER_VOTE}.* ignore an accept below its promise",
    "promise not recorded": f"{LOWER_VOTE}Answering prepare must raise the promise",
    "half counts as a majority": r"only 2 of 4 servers, and it needs 3\.$",
    "duplicated promise counted twice": "promise twice, and seems to count it twice",
    "duplicated vote counted twice": "accepted twice, and seems to count it twice",
    "no retransmission": "were lost. No timer of n1 fired",
    "restart forgets the promise": "The restart forgot the promise: .* load it",
    "saved after the message left": "the vote was not on its disk. Save it before",
    "retry applied twice": r"in slots \d and \d, and the reply is as if it was applied twice",
    "number reused after a restart": "Save the last round",
    "promise from before a crash counted": "Save the last round",
    "restart forgets the accepted value": "The restart forgot the vote: .* load it",
    "promise of an older round counted": r"also had n\d's promise for ballot .* must not count",
    "votes of different rounds added up": r"also had n\d's accepted for ballot .* must not count",
    "empty value taken for none": 'that "" was accepted',
    "accepting does not raise the promise": f"{LOWER_VOTE}Accepting a ballot must raise",
    "promise not saved on accept": "restarted, .* also promises it. The restart forgot the promise",
    "one ballot for all servers": "ballots that no other server uses",
    "late promise changes the value": "Choose the value once for each ballot",
    "read answered from the local copy": "read of key .* before a majority had accepted that",
    "leader leaves gaps": r"no value was ever decided for slot \d",
    "prepare not answered": r"ignored n\d's 'prepare .* no higher ballot",
    "prepare not sent to oneself": r"only to n\d and n\d, .* including the proposer itself",
    "promise sent to oneself": r"(n\d) sent 'promise .*' only to \1\.",
    "accept never sent": r"had promises from n1, n2 and n3 for ballot \S+ and never sent an accept",
    "accept not answered": r"ignored n\d's 'accept .* no higher ballot",
    "vote sent only to the proposer": r"sent 'accepted .*' only to n\d\. n\d needs that answer",
    "waits for every vote": r"got accepted for x in slot 1 from n\d and n\d, and never reported",
    "timer does nothing": "fired after that, but it never began another round",
    "timer too short": "Wait longer than a round takes",
    "timer too long": r"set a timer for \d+ s, which is too long",
    "round never rises": "the same ballot again and again",
    "first vote kept": "but its later 'promise .*' does not report that",
    "vote reported under the promised ballot": "reports the value without that ballot",
    "value dropped after losing its slot": "never proposed the request in a later slot",
    "slots share their state": "promise for slot 2 reports .* accepted in slot 1",
    "slot reported off by one": "never reported that slot. It reported that value for slot 2",
    "own entry announced": "sent 'chosen .*', but a majority had accepted",
    "announced on the first vote": "sent 'chosen .*' before a majority .* only 1 of 3",
    "unknown slots skipped": "Apply a slot only after all the slots before it",
    "client never answered": r"accepted it in slot 1\. .* but never gave c\d a result",
    "msg_id taken for unique": "both have the msg_id 1",
    "zero taken for missing": "A key that holds 0 exists",
    "leader ignores the reported votes": "value:null}', with a value that no promise reported",
    "forwarded request never retried": r"sent 'forward .* No timer of n\d fired",
    "ballot saved before its value": "crashed between two saves .* with one call of save",
    "ballot loaded without its value": "crashed between two saves .* with one call of save",
    "empty proposal ignored": "never sent prepare .* The empty string is a value",
    "decision saved, and then never reported": "saved the decision of slot 1 .* report it again",
    "decision not reported again": "saved the decision of slot 1 .* report it again",
    "slot saved, and then never reported": "saved the decision of slot 1 .* report it again",
}
OBSERVATIONS = {
    "vote carries another value": "with 'accepted .*', which has another value",
    # By chance, the runs that find these two could be blamed on the value 0, or on a msg_id.
    "write never stored": r"so the reply must be '\w+_ok.* comes from c\d's write",
    "write never overwrites": r"so the reply must be 'read_ok .* comes from c\d's write",
}
SLOW_TO_SHRINK = ("leader leaves gaps", "slots share their state", "timer too short")

BALLOT_IS_TEXT = """
    def on_propose(self, *_): self.broadcast({"type": "prepare", "ballot": "a"})
    def on_prepare(self, *_): pass
"""
HANDLES_OWN_MESSAGES_BY_CALL = {
    "    def on_timer(": """    def send(self, receiver, body):
        if receiver == self.name:
            getattr(self, "on_" + body["type"])(receiver, body)
        else:
            super().send(receiver, body)

    def on_timer("""
}
REFUSES_WITH_A_FLAG = {
    'if body["ballot"] < self.promised:\n            return': (
        'if body["ballot"] < self.promised:\n'
        '            return self.send(sender, {**body, "type": "accepted", "ok": False})'
    ),
    "        voters = ": '        if "ok" in body: return\n        voters = ',
}
CALLS_ITS_VOTE_ACCEPT = {
    '"type": "accept"': '"type": "phase2"',
    "on_accept(": "on_phase2(",
    '"type": "accepted"': '"type": "accept"',
    "on_accepted": "on_accept",
}
SENDS_BALLOT_IN_TWO_FIELDS = {
    "    def on_start(": """\
    def send(self, receiver, body):
        if "ballot" in body:
            body = {**body, "ballot": body["ballot"][0], "proposer": body["ballot"][1]}
        super().send(receiver, body)

    def on_start(""",
    "if __name__": """\
for name in "on_prepare", "on_promise", "on_accept", "on_accepted":
    def join_ballot(self, sender, body, handle=getattr(Server, name)):
        handle(self, sender, {**body, "ballot": [body["ballot"], body["proposer"]]})

    setattr(Server, name, join_ballot)

if __name__""",
}


def hint_after(folder: Path, mistake: Mistake, *, shrinks: bool = True) -> str:
    """Return the hint for the run that finds *mistake*, or for the first that fails."""
    command = write_solution(folder, mistake.solution, mistake)
    only_run = mistake.failing_run or None
    outcome = run_attack(command, mistake.milestone, only_run=only_run, shrinks=shrinks)
    return str(hint_for(outcome.last_run))


@pytest.mark.release
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_gets_a_true_hint(tmp_path: Path, name: str) -> None:
    hint = hint_after(tmp_path, MISTAKES[name], shrinks=name not in SLOW_TO_SHRINK)

    assert untaught_words(hint, MISTAKES[name].milestone) == []
    if name in OBSERVATIONS:
        assert re.match(f"Seen in this run: .*{OBSERVATIONS[name]}", hint), hint
    else:
        assert re.match(f"Likely cause: .*{CAUSES[name]}", hint), hint


def test_a_vote_that_needs_no_message_is_not_missed(tmp_path: Path) -> None:
    """Such a proposer seems to go on with one promise too few, but that is not its mistake."""
    edits = MISTAKES["own value although one was reported"].edits | HANDLES_OWN_MESSAGES_BY_CALL

    hint = hint_after(tmp_path, Mistake(1, 0, edits))

    assert "a value that no promise reported" in hint


@pytest.mark.release
def test_a_proposer_is_not_blamed_for_a_false_ballot_in_a_promise(tmp_path: Path) -> None:
    """Only a restarted acceptor reports a false ballot, so the highest vote is reported truly."""
    edits = {
        LOAD_VOTE: f'{LOAD_VOTE} and [self.promised, disk["accepted"][1]]',
        SAVE_RAISED_PROMISE: f"{SAVE_VOTE.strip()}; {SAVE_RAISED_PROMISE}",
    }

    hint = hint_after(tmp_path, Mistake(3, 0, edits))

    assert "reports the value without that ballot" in hint


def test_a_refusal_is_not_taken_for_a_vote(tmp_path: Path) -> None:
    edits = MISTAKES["any reported value, not the highest"].edits | REFUSES_WITH_A_FLAG

    hint = hint_after(tmp_path, Mistake(2, 0, edits), shrinks=False)

    assert re.match("Seen in this run: It is not clear what .*ok=false", hint), hint


@pytest.mark.parametrize(
    "dialect, observation",
    [
        (CALLS_ITS_VOTE_ACCEPT, "In the course, the proposer sends accept"),
        (SENDS_BALLOT_IN_TWO_FIELDS, "have the same ballot"),
    ],
    ids=["other names", "other fields"],
)
def test_a_right_rule_in_another_dialect_is_not_blamed(
    tmp_path: Path, dialect: dict[str, str], observation: str
) -> None:
    edits = MISTAKES["own value although one was reported"].edits | dialect

    hint = hint_after(tmp_path, Mistake(1, 0, edits))

    assert re.match(f"Seen in this run: .*{observation}", hint), hint


@pytest.mark.parametrize(
    "methods, expected_text",
    [
        (
            SOLUTION_WITHOUT_QUORUM,
            "Seen in this run: No server sent prepare. The servers sent each other 6 'take'",
        ),
        (
            "    def on_propose(self, *_): self.decided(1, None)",
            "reported null for slot 1 before a majority had accepted any value",
        ),
        ("    def on_propose(self, *_): pass", "and never sent prepare or accept after that"),
        (
            BALLOT_IS_TEXT,
            "Seen in this run: It is not clear how the ballots are ordered.",
        ),
    ],
    ids=["other messages", "null", "silent", "other ballots"],
)
def test_the_report_has_one_hint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, methods: str, expected_text: str
) -> None:
    monkeypatch.chdir(tmp_path)
    command = write_server(tmp_path, methods)
    arguments = ["attack", "--milestone", "1", "--timeout", "100", "--", *command]

    printed = " ".join(CliRunner().invoke(main, arguments).output.split())

    assert expected_text in printed
    assert printed.count("Likely cause") + printed.count("Seen in this run") == 1
