"""The steps of the demo. Each explains what happens, does it, and verifies the result."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from rich.text import Text

from multipaxos.instruments.cli.demo_cluster import UIDS, DemoCluster, verify
from multipaxos.instruments.cli.demo_proxy import connect_through_proxy
from multipaxos.instruments.cli.printer import Printer
from multipaxos.trace.colours import GREEN, SKY

INDENT = "    "
EXCERPT_INDENT = "      "
EXCERPT_LINES_MAX = 12

FIRST_VALUE = "hello"
SECOND_VALUE = "two of three are enough"
THIRD_VALUE = "one round trip"
FOURTH_VALUE = "the chain goes on"

INCREMENTS = 10_000
BATCH_SIZE = 50
KILL_AT_COUNTS = (2500, 5000, 7500)


class Narrator(Printer):
    """Prints each step's title, explanation, server output and result."""

    def begin_step(self, number: int, title: str) -> None:
        """Begin a step."""
        self.print()
        self.print(title, "bold", prefix=Text(f"{number:>2}  ", f"bold {SKY}"))

    def explain(self, text: str) -> None:
        """Explain what happens, and why."""
        self.print(text, prefix=INDENT)

    def print_excerpt(self, lines: Sequence[Text]) -> None:
        """Show *lines* of a server's output, truncated if there are many."""
        shown = lines[:EXCERPT_LINES_MAX]
        for line in shown:
            indented = Text.assemble(EXCERPT_INDENT, line)
            indented.truncate(self.width, overflow="ellipsis")
            self.console.print(indented)
        if len(lines) > len(shown):
            self.print(
                f"... and {len(lines) - len(shown)} more lines", "dim", prefix=EXCERPT_INDENT
            )

    def confirm(self, text: str) -> None:
        """Print what was verified."""
        self.print(text, GREEN, prefix=Text(f"{INDENT}ok  ", f"bold {GREEN}"))

    def suggest(self, description: str, command: str) -> None:
        """Print *description*, followed by a *command* to try next."""
        self.console.print(Text.assemble(f"{description}: ", (command, "bold")))


def bootstrap_cluster(cluster: DemoCluster, narrator: Narrator) -> None:
    """Start three servers without any state, so that they found (bootstrap) a chain."""
    narrator.explain(
        "A server without state may have made a promise and forgotten it, so it does not vote. It "
        "first asks the others. Here all are new, so they found a chain."
    )
    cluster.start(*UIDS)
    for uid in UIDS:
        cluster.wait_for_status(
            uid, lambda status: bool(status.chain), f"{uid} did not learn the chain"
        )
    narrator.print_excerpt(cluster.output_matching("A", "founds", "link 0 ="))
    chains = {uid: status.chain for uid in UIDS if (status := cluster.status(uid))}
    verify(len(set(chains.values())) == 1, f"the servers have different chains: {chains}")
    narrator.confirm(f"A, B and C share chain {chains['A']}.")


def choose_a_value(cluster: DemoCluster, narrator: Narrator) -> None:
    """Propose a value through A, and read it through every server."""
    # The replicated value has the key "". "2.A" is ballot 2 of server A.
    narrator.explain(
        f'A client asks A for "{FIRST_VALUE}". Phase 1: A prepares proposal 2.A, and the others '
        "promise to ignore lower ones. Phase 2: A asks them to accept it. As soon as two of the "
        "three have, the value is chosen for good."
    )
    link = cluster.execute("A", "SET", "", FIRST_VALUE).link
    narrator.print_excerpt(cluster.output_of_link("A", link))
    cluster.check_reads(FIRST_VALUE)
    narrator.confirm(f'Link {link} holds "{FIRST_VALUE}"; clients of A, B and C all read it.')


def race_compare_and_set(cluster: DemoCluster, narrator: Narrator) -> None:
    """Let two clients change the same value at once."""
    narrator.explain(
        f'Two clients, one of A and one of C, have read "{FIRST_VALUE}", and each wants to '
        "replace it with its own value. With compare-and-set, the chain puts them in order: the "
        "second one finds another value, and changes nothing."
    )
    uids = ("A", "C")
    with ThreadPoolExecutor() as clients:
        futures = [
            clients.submit(cluster.execute, uid, "CAS", "", FIRST_VALUE, f"{uid} was first")
            for uid in uids
        ]
        winners = [uid for uid, future in zip(uids, futures, strict=True) if future.result().result]
    verify(len(winners) == 1, f"not exactly one of the two succeeded, but {winners}")
    cluster.check_reads(f"{winners[0]} was first")
    narrator.confirm(
        f'One succeeded, and the other was told that it did not: all read "{winners[0]} was first".'
    )


def kill_a_server(cluster: DemoCluster, narrator: Narrator) -> None:
    """Kill B without warning."""
    narrator.explain(
        "B is killed with kill -9, as in a power cut: it cannot say goodbye or save anything."
    )
    cluster.kill("B")
    verify(cluster.status("A") is not None, "A does not answer")
    verify(cluster.status("C") is not None, "C does not answer")
    narrator.confirm("B cannot be reached; A and C continue.")


def choose_with_a_server_down(cluster: DemoCluster, narrator: Narrator) -> None:
    """Propose a value while B is dead."""
    narrator.explain(
        "Two of three are still a majority. Any two majorities share a server, so no chosen value "
        "can be missed."
    )
    link = cluster.execute("A", "SET", "", SECOND_VALUE).link
    narrator.print_excerpt(cluster.output_of_link("A", link)[-1:])
    cluster.check_reads(SECOND_VALUE, ("A", "C"))
    narrator.confirm(f'Link {link} holds "{SECOND_VALUE}"; A and C read it.')


def restart_and_catch_up(cluster: DemoCluster, narrator: Narrator) -> None:
    """Restart B with its saved state."""
    narrator.explain(
        "B restarts. Its promises are on its disk, because it saved each one before sending it. "
        "The others tell it what it missed."
    )
    status_of_a = cluster.status("A")
    assert status_of_a is not None, "A was asked a moment ago"
    cluster.start("B")
    cluster.wait_for_status(
        "B",
        lambda status: status.link >= status_of_a.link and status.value == SECOND_VALUE,
        f"B did not reach link {status_of_a.link}",
    )
    # These lines show B receiving the links that it has missed.
    narrator.print_excerpt(cluster.output_matching("B", "Decided", "told by"))
    narrator.confirm(f'B has caught up: link {status_of_a.link}, "{SECOND_VALUE}".')


def elect_a_master(cluster: DemoCluster, narrator: Narrator) -> None:
    """Restart all servers with master leases."""
    narrator.explain(
        "All three stop cleanly and restart with --elect-master. A link of the chain names a "
        "master for the length of a lease. Proposal number 1 of each link is reserved for the "
        "master, so it need not prepare."
    )
    cluster.stop_all()
    cluster.start(*UIDS, master=True)
    master = cluster.wait_for_master()
    narrator.print_excerpt(
        cluster.output_matching(master, f"= {master} is master", f"{master}  is master")[:2]
    )
    cluster.check_reads(SECOND_VALUE, [master])
    narrator.confirm(f'{master} is the only master; the value is still "{SECOND_VALUE}".')


def choose_in_one_round_trip(cluster: DemoCluster, narrator: Narrator) -> None:
    """Propose through a server that is not master."""
    narrator.explain(
        "A client asks a server that is not the master, which forwards the request. No Prepare, "
        "no Promise: one round trip."
    )

    def chosen_without_phase_1() -> tuple[str, int, list[Text]] | None:
        # On a busy machine the lease may end before it is renewed, and phase 1 is needed again.
        master = cluster.wait_for_master()
        follower = next(uid for uid in UIDS if uid != master)
        link = cluster.execute(follower, "SET", "", THIRD_VALUE).link
        lines = cluster.output_of_link(master, link)
        if any("Prepare" in line.plain for line in lines):
            return None
        return master, link, lines

    master, link, lines = cluster.wait_for(chosen_without_phase_1, "no master skipped the Prepare")
    narrator.print_excerpt(lines)
    cluster.check_reads(THIRD_VALUE)
    narrator.confirm(
        f'{master} put "{THIRD_VALUE}" into link {link}, without phase 1; all servers read it.'
    )


def kill_the_master(cluster: DemoCluster, narrator: Narrator) -> None:
    """Kill the master."""
    old_master = cluster.wait_for_master()
    survivors = [uid for uid in UIDS if uid != old_master]
    narrator.explain(
        f"The master, {old_master}, is killed with kill -9. The others respect its lease until it "
        f"ends, because {old_master} might still be alive and answering reads. Then they elect one "
        "of themselves."
    )
    started_at = time.monotonic()
    cluster.kill(old_master)
    new_master = cluster.wait_for_master(survivors)
    seconds = time.monotonic() - started_at
    link = cluster.execute(new_master, "SET", "", FOURTH_VALUE).link
    cluster.output_of_link(new_master, link)
    substrings = (f"= {new_master} is master", f"{new_master}  is master", f"link {link} = ")
    narrator.print_excerpt(cluster.output_matching(new_master, *substrings))
    cluster.check_reads(FOURTH_VALUE, survivors)
    narrator.confirm(
        f'{new_master} was master {seconds:.1f} seconds later; link {link} holds "{FOURTH_VALUE}".'
    )


def compare_histories(cluster: DemoCluster, narrator: Narrator) -> None:
    """Bring the old master back, and compare all histories."""
    narrator.explain("The old master returns, learns that it is no longer master, and catches up.")
    dead = next(uid for uid in UIDS if cluster.status(uid) is None)
    cluster.start(dead, master=True)
    cluster.wait_for_status(
        dead,
        lambda status: status.value == FOURTH_VALUE,
        f"{dead} did not learn the newest value",
    )
    narrator.print_excerpt(cluster.output_matching(dead, "told by", "respects the lease")[:2])
    cluster.check_reads(FOURTH_VALUE, [dead])
    links: dict[int, object] = {}
    for uid in UIDS:
        for link in cluster.history(uid):
            content = link.holds
            agreed_content = links.setdefault(link.number, content)
            verify(agreed_content == content, f"{uid} has another link {link.number}")
    narrator.confirm(f"All servers agree on all {len(links)} links of the chain.")


def count_through_the_proxy(cluster: DemoCluster, narrator: Narrator) -> None:
    """Increment a counter over one connection, and kill masters while requests are in flight."""
    narrator.explain(
        f"A Redis client that never retries sends INCR {INCREMENTS:,} times to 'multipaxos proxy', "
        f"{BATCH_SIZE} at a time. When a server dies, the proxy repeats what is unanswered at "
        "another, under the same id. So nothing is lost, and nothing counts twice."
    )
    with connect_through_proxy(cluster) as client:
        while client.verified < INCREMENTS:
            victim = cluster.wait_for_master() if client.verified in KILL_AT_COUNTS else None
            client.send(BATCH_SIZE)
            if victim:
                cluster.kill(victim)
                narrator.print_excerpt(
                    [Text(f"At {client.verified:,}, the master {victim} is killed.")]
                )
            client.check_replies()
            if victim:
                cluster.start(victim, master=True)
    counts = {cluster.execute(uid, "GET", "count").result for uid in UIDS}
    verify(counts == {str(INCREMENTS)}, f"the servers have counted to {counts}")
    narrator.confirm(f"One connection got each number from 1 to {INCREMENTS:,}; all servers agree.")


STEPS: tuple[tuple[str, Callable[[DemoCluster, Narrator], None]], ...] = (
    ("Three servers start and found a chain", bootstrap_cluster),
    ("A value is chosen", choose_a_value),
    ("Two clients compare and set, and one succeeds", race_compare_and_set),
    ("A server dies", kill_a_server),
    ("A majority continues", choose_with_a_server_down),
    ("The dead server returns and catches up", restart_and_catch_up),
    ("All restart and elect a master", elect_a_master),
    ("With a master, one round trip is enough", choose_in_one_round_trip),
    ("The master dies, another takes over", kill_the_master),
    ("All servers agree on the whole chain", compare_histories),
    ("A plain Redis client counts while servers die", count_through_the_proxy),
)
