"""The exact wording in which the lab explains the classic situations of Paxos."""

from collections.abc import Callable
from pathlib import Path

from multipaxos.instruments.lab.explain import Explanation
from multipaxos.instruments.simulation.scenario import read_scenario
from multipaxos.trace import TraceEvent

ExplainedRun = tuple[list[TraceEvent], Explanation]
SCENARIO_DIRECTORY = Path(__file__).parents[3] / "src/multipaxos/instruments/scenarios"


def scenario_script(name: str) -> str:
    return read_scenario(SCENARIO_DIRECTORY / f"{name}.txt").script


def paragraphs(run: ExplainedRun, rule: str, kind: str = "") -> list[str]:
    """Return the distinct paragraphs that cite *rule*, optionally only for events of *kind*."""
    events, explanation = run
    matching = [
        why[1]
        for event, why in zip(events, explanation.why, strict=True)
        if why is not None and why[0] == rule and kind in ("", event.kind)
    ]
    return list(dict.fromkeys(matching))


def test_a_value_that_was_accepted_binds_the_next_proposer(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    run = run_and_explain(scenario_script("04_value_survives_its_proposer"))

    assert paragraphs(run, "bound-choice") == [
        (
            "B and C have promised 3.C (C itself is one of them): a quorum, 2 of 3. B reports 2.A "
            'with "x". That binds C: "x" may be chosen already, and no other value can be. So C '
            'asks for "x", not for its own request, set "z", which goes into a later link.'
        )
    ]
    assert paragraphs(run, "crash") == [
        (
            "The process of A ends at once. It loses its round 2.A, its clients' requests (set "
            '"x") and the acceptances that it had counted. It keeps its disk: link 1, promised '
            '2.A, accepted 2.A with "x". Messages already delivered still count, and a quorum '
            "of the others can go on without A."
        )
    ]


def test_the_quorum_overlap_names_the_common_acceptor(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    _, explanation = run_and_explain(scenario_script("04_value_survives_its_proposer"))

    inherited = next(p for p in explanation.proposals if p.proposal_id == "3.C").plain()

    assert inherited["promised_by"] == ["B", "C"]
    assert inherited["reports"] == [{"server": "B", "accepted": "2.A", "value": '"x"'}]
    assert inherited["choice"] == "bound"
    assert inherited["meets"] == {
        "proposal": "2.A",
        "acceptors": ["A", "B"],
        "value": '"x"',
        "chosen": True,
    }
    assert inherited["witness"] == ["B"]
    assert str(inherited["text"]).endswith(
        'A and B have accepted 2.A with "x": a quorum, so it was chosen. B is in that group and '
        "also promised 3.C."
    )


def test_of_two_reports_the_higher_one_binds(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    run = run_and_explain(scenario_script("07_why_the_highest"))

    assert paragraphs(run, "bound-choice") == [
        (
            "A and C have promised 3.C (C itself is one of them): a quorum, 2 of 3. A reports 2.B "
            "with "
            '"y"; C reports 2.A with "x". The highest of these, 2.B, binds C: "y" may be chosen '
            'already, and no other value can be. So C asks for "y", not for its own request, '
            'set "z", which goes into a later link.'
        )
    ]


def test_a_delayed_request_is_refused_with_the_two_numbers(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    run = run_and_explain(scenario_script("08_delayed_accept"))

    assert paragraphs(run, "refuse-promised", "refused") == [
        (
            "A asks B to accept 2.A in link 1. B has promised 3.B, its own number, and 3.B > "
            "2.A. Promising 3.B means refusing everything below it, however late it comes: "
            "otherwise 2.A could still be chosen after B was told that it was not. The answer "
            "names 3.B, so that A knows what it must go above."
        ),
        (
            "A asks C to accept 2.A in link 1. C has promised 3.B, and 3.B > 2.A. Promising 3.B "
            "means refusing everything below it, however late it comes: otherwise 2.A could "
            "still be chosen after B was told that it was not. The answer names 3.B, so that A "
            "knows what it must go above."
        ),
    ]
    assert paragraphs(run, "round-lost") == [
        (
            "B and C refused 2.A, having promised up to 3.B. The rest are not a quorum of 3, so "
            "2.A cannot succeed in link 1. A accepted it; that is no quorum, and a later "
            "proposer that hears of it adopts its value. A will begin another round above 3.B, "
            "after a wait."
        )
    ]


def test_backoff_windows_double(run_and_explain: Callable[[str], ExplainedRun]) -> None:
    run = run_and_explain(scenario_script("03_duelling_proposers"))

    explanations = paragraphs(run, "backoff", "timer set")

    mentions_5_ms = ["one of 5.0 ms" in paragraph for paragraph in explanations]
    mentions_10_ms = ["one of 10.0 ms" in paragraph for paragraph in explanations]
    assert mentions_5_ms == [True, True, False, False]
    assert mentions_10_ms == [False, False, True, True]


def test_a_lease_starts_when_it_is_requested(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    """The master learns of its election after 0.8 s, which are deducted from its lease."""
    run = run_and_explain(scenario_script("14_lease_counts_from_the_bid"))

    assert paragraphs(run, "lease-began")[0] == (
        "A finds its own bid in the chain: it is master. It counts its lease from its bid, "
        "800.0 ms ago, not from now: the others learned of it later, and respect it for a whole "
        "lease from then on. A trusts it for 9.80 s of its own clock, not 10.00 s, because two "
        "clocks may differ, so 9.00 s are left. When that time is up, the others still respect "
        "it."
    )
    assert paragraphs(run, "number-one")[0].startswith(
        "A is the master named by the earlier links, so it alone owns 1.A"
    )


def test_a_promise_is_explained_with_what_it_rules_out(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    run = run_and_explain(
        "propose A x\ndeliver A->B Prepare, B->A Promise, A->B Accept\nfire A retransmit\npropose "
        "C z\ndeliver C->B Prepare\nfire C retransmit\ndeliver C->B Prepare\n"
    )

    explanations = paragraphs(run, "promise", "promised")

    assert explanations[1] == (
        "B had promised nothing in link 1; any number is higher than that: it promises 2.A. That "
        "binds it to refuse everything below 2.A in link 1. It reports that it has "
        "accepted nothing. It saves the promise before the answer leaves."
    )
    assert (
        "B had promised 2.A; 2.C is higher: it promises. That binds it to refuse "
        'everything below 2.C in link 1. It reports that it has accepted 2.A with "x": the '
        "proposer must take that into account. It saves the promise before the answer leaves."
    ) in explanations
    assert explanations[-1].startswith(
        "B had promised 2.C already: this is a repetition, and its first answer may have been lost."
    )


def test_each_sentence_names_the_servers_and_the_link(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    _, explanation = run_and_explain(
        "propose A x\ndeliver A->B Prepare, B->A Promise\ndrop A->C Accept\n"
    )

    assert 'client-1 asks A: set "x".' in explanation.said
    assert "A asks B to promise 2.A for link 1." in explanation.said
    assert "B gets from A, about link 1: Prepare 2.A." in explanation.said
    assert 'A asks C to accept "x" under 2.A for link 1.' in explanation.said
    assert 'Lost on its way from A to C: Accept 2.A "x".' in explanation.said


def test_explanations_reflect_the_enabled_strategies(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    group_commit_run = run_and_explain(scenario_script("13d_group_commit"))
    brevity_run = run_and_explain(scenario_script("13c_brevity"))

    assert any(
        "while A still saves its own vote" in paragraph
        for paragraph in paragraphs(group_commit_run, "free-choice")
    )
    assert any(
        "Its Accept was sent first" in paragraph
        for paragraph in paragraphs(group_commit_run, "early-send")
    )
    assert any(
        "It leaves the value out" in paragraph
        for paragraph in paragraphs(brevity_run, "brevity", "sent")
    )
    assert any(
        "It need not count" in paragraph
        for paragraph in paragraphs(brevity_run, "resolved-by-being-told")
    )


def test_a_duplicate_vote_counts_once(run_and_explain: Callable[[str], ExplainedRun]) -> None:
    run = run_and_explain(
        "propose A x\ndeliver A->B Prepare\nduplicate B->A Promise\ndeliver B->A Promise\n"
        "deliver B->A Promise\ndeliver A->B Accept, A->C Accept\nduplicate A->B Accepted\n"
        "partition C | A B\ndeliver A->B Accepted\n"
    )

    assert paragraphs(run, "count-promise")[1] == (
        "B has promised 2.A before, and that has been counted. A counts servers, not messages: a "
        "promise that comes twice is one promise."
    )
    assert paragraphs(run, "network", "duplicated")[0].startswith(
        "The network makes a second copy of Promise 2.A, nothing accepted for A."
    )


def test_a_partition_says_who_can_still_decide(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    run = run_and_explain("servers A B C D E\npropose A x\npartition A B | C D E\nheal\n")

    assert paragraphs(run, "network", "wires") == [
        (
            "Some messages are blocked from now on. C, D and E are in two-way contact with a "
            "quorum, and can finish rounds; nobody else can. Two quorums always share a server, "
            "so no two sides can decide differently."
        ),
        (
            "All servers can reach each other again. Lost requests are repeated, and lagging "
            "servers catch up."
        ),
    ]


def test_a_partition_is_explained_with_the_configured_quorum_sizes(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    """Phase 1 needs all three servers here, so two cannot finish a round."""
    run = run_and_explain("quorums 3 1\npropose A x\npartition A B | C\n")

    (explanations,) = paragraphs(run, "network", "wires")

    assert "No server has two-way contact with a quorum: no new round can finish" in explanations


def test_a_refused_accept_is_explained_with_the_phase_2_quorum_size(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    run = run_and_explain(
        "servers A B C D\nquorums 3 2\npropose A x\ndeliver A->B Prepare, A->C Prepare, B->A "
        "Promise, C->A Promise\npropose D y\ndeliver D->B Prepare, D->C Prepare, A->B Accept, A->C "
        "Accept, B->A Nack, C->A Nack\n"
    )
    events, _ = run

    assert "round lost" not in [event.kind for event in events]
    assert paragraphs(run, "nack", "delivered")[1] == (
        "C refuses 2.A, because it has promised 2.D. Of 4 servers 2 have refused; 2 "
        "servers may still grant it, a quorum: the round goes on. The next round of "
        "A will be above 2.D."
    )


def test_a_value_that_looks_like_a_message_stays_a_value(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    # "automatic" makes the network deliver messages without further commands.
    run = run_and_explain(
        "seed 3\nmaster\nautomatic\nadvance 5s\n"
        + "".join(f"propose {uid} Prepare\nadvance 1s\n" for uid in "ABC")
    )

    last_sentences = [text.rpartition(". ")[2] for text in paragraphs(run, "request", "called")]

    assert sorted(set(last_sentences)) == [
        "It is the master, so it asks for acceptance at once.",
        "It must not propose now, so it forwards the request to the leader.",
    ]


def test_a_bridged_partition_is_described_as_a_disconnected_pair(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    events, explanation = run_and_explain(scenario_script("10_bridge_partition"))

    partition_sentences = [
        s for e, s in zip(events, explanation.said, strict=True) if e.kind == "wires"
    ]

    assert partition_sentences[:2] == ["A does not reach C.", "A and C are cut off."]


def test_nine_isolated_servers_are_described_as_nine_groups(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    """Nine servers are the largest cluster."""
    names = "A B C D E F G H I"
    run = run_and_explain(f"servers {names}\npartition {' | '.join(names.split())}\n")

    assert run[1].said[-1] == f"Partition: {' | '.join(names.split())}."
    assert "No server has two-way contact with a quorum" in paragraphs(run, "network", "wires")[0]


def test_a_read_that_the_master_answers_at_once_is_not_queued(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    run = run_and_explain("seed 3\nmaster\nautomatic\nadvance 5s\nread C\n")

    assert paragraphs(run, "request", "called") == [
        "client-1 asks C for get, under the id client-1/1. C can answer at once."
    ]


def test_forwarding_under_a_fixed_leader_order_mentions_no_lease(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    explained = run_and_explain("with fixed-order\npropose C x\ndeliver C->A Forward\n")

    explanations = " ".join(paragraphs(explained, "forward"))

    assert "It is A's turn, so C must not propose request" in explanations
    assert "C may not propose while it is A's turn" in explanations
    assert "lease" not in explanations
