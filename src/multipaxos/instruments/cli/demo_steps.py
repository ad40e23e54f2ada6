"""The steps of the demo. Each explains what happens, does it, and verifies the result."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from rich.text import Text

from multipaxos.instruments.cli.demo_cluster import UIDS, DemoCluster, check
from multipaxos.instruments.cli.demo_proxy import client_of_proxy
from multipaxos.instruments.cli.page import Page
from multipaxos.trace.colours import GREEN, SKY

INDENT = "    "
EXCERPT_INDENT = "      "
EXCERPT_LINES_MAX = 12

FIRST = "hello"
SECOND = "two of three are enough"
THIRD = "one round trip"
FOURTH = "the chain goes on"

COUNT = 10_000
AT_A_TIME = 50
KILLS_AT = (2500, 5000, 7500)


class Narrator(Page):
    """A page with the parts of a step."""

    def step(self, number: int, title: str) -> None:
        """Begin a step."""
        self.say()
        self.say(title, "bold", head=Text(f"{number:>2}  ", f"bold {SKY}"))

    def explain(self, text: str) -> None:
        """Explain what happens, and why."""
        self.say(text, head=INDENT)

    def excerpt(self, lines: Sequence[Text]) -> None:
        """Show *lines* of a server's output, truncated if there are many."""
        shown = lines[:EXCERPT_LINES_MAX]
        for line in shown:
            indented = Text.assemble(EXCERPT_INDENT, line)
            indented.truncate(self.width, overflow="ellipsis")
            self.console.print(indented)
        if len(lines) > len(shown):
            self.say(f"... and {len(lines) - len(shown)} more lines", "dim", head=EXCERPT_INDENT)

    def found(self, text: str) -> None:
        """Print what was verified."""
        self.say(text, GREEN, head=Text(f"{INDENT}ok  ", f"bold {GREEN}"))

    def suggest(self, what: str, command: str) -> None:
        """Suggest the next *command*, which does *what*."""
        self.console.print(Text.assemble(f"{what}: ", (command, "bold")))


def found_a_chain(cluster: DemoCluster, narrator: Narrator) -> None:
    """Start three servers without any state."""
    narrator.explain(
        "A server without state may have made a promise and forgotten it, so it does not vote. It "
        "first asks the others. Here all are new, so they found a chain."
    )
    cluster.start(*UIDS)
    for uid in UIDS:
        cluster.wait_for_status(
            uid, lambda found: bool(found["chain"]), f"{uid} did not learn the chain"
        )
    narrator.excerpt(cluster.output("A", "founds", "link 0 ="))
    chains = {uid: (cluster.status(uid) or {}).get("chain") for uid in UIDS}
    check(len(set(chains.values())) == 1, f"the servers have different chains: {chains}")
    narrator.found(f"A, B and C share chain {chains['A']}.")


def choose_a_value(cluster: DemoCluster, narrator: Narrator) -> None:
    """Propose a value through A, and read it through every server."""
    narrator.explain(
        f'A client asks A for "{FIRST}". Phase 1: A prepares proposal 2.A, and the others promise '
        "to ignore lower ones. Phase 2: A asks them to accept it. As soon as two of the three "
        "have, the value is chosen for good."
    )
    link = cluster.execute("A", "SET", FIRST).link
    narrator.excerpt(cluster.output_of_link("A", link))
    cluster.check_reads(FIRST)
    narrator.found(f'Link {link} holds "{FIRST}"; clients of A, B and C all read it.')


def let_one_win(cluster: DemoCluster, narrator: Narrator) -> None:
    """Let two clients change the same value at once."""
    narrator.explain(
        f'Two clients, one of A and one of C, have read "{FIRST}", and each wants to replace it '
        "with its own value. With compare-and-set, the chain puts them in order: the second one "
        "finds another value, and changes nothing."
    )
    uids = ("A", "C")
    with ThreadPoolExecutor() as clients:
        asked = [
            clients.submit(cluster.execute, uid, "CAS", FIRST, f"{uid} was first") for uid in uids
        ]
        won = [uid for uid, each in zip(uids, asked, strict=True) if each.result().result]
    check(len(won) == 1, f"not exactly one of the two succeeded, but {won}")
    cluster.check_reads(f"{won[0]} was first")
    narrator.found(
        f'One succeeded, and the other was told that it did not: all read "{won[0]} was first".'
    )


def lose_a_server(cluster: DemoCluster, narrator: Narrator) -> None:
    """Kill B without warning."""
    narrator.explain(
        "B is killed with kill -9, as in a power cut: it cannot say goodbye or save anything."
    )
    cluster.kill("B")
    check(cluster.status("A") is not None, "A does not answer")
    check(cluster.status("C") is not None, "C does not answer")
    narrator.found("B cannot be reached; A and C continue.")


def choose_without_it(cluster: DemoCluster, narrator: Narrator) -> None:
    """Propose a value while B is dead."""
    narrator.explain(
        "Two of three are still a majority. Any two majorities share a server, so no chosen value "
        "can be missed."
    )
    link = cluster.execute("A", "SET", SECOND).link
    narrator.excerpt(cluster.output_of_link("A", link)[-1:])
    cluster.check_reads(SECOND, ("A", "C"))
    narrator.found(f'Link {link} holds "{SECOND}"; A and C read it.')


def return_and_catch_up(cluster: DemoCluster, narrator: Narrator) -> None:
    """Restart B with its saved state."""
    narrator.explain(
        "B restarts. Its promises are on its disk, because it saved each one before sending it. "
        "The others tell it what it missed."
    )
    here = cluster.status("A")
    assert here is not None, "A was asked a moment ago"
    cluster.start("B")
    cluster.wait_for_status(
        "B",
        lambda found: found["link"] >= here["link"] and found["value"] == SECOND,
        f"B did not reach link {here['link']}",
    )
    narrator.excerpt(cluster.output("B", "Decided", "told by"))
    narrator.found(f'B has caught up: link {here["link"]}, "{SECOND}".')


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
    narrator.excerpt(cluster.output(master, f"= {master} is master", f"{master}  is master")[:2])
    cluster.check_reads(SECOND, [master])
    narrator.found(f'{master} is the only master; the value is still "{SECOND}".')


def choose_in_one_round_trip(cluster: DemoCluster, narrator: Narrator) -> None:
    """Propose through a server that is not master."""
    narrator.explain(
        "A client asks a server that is not the master, which forwards the request. No Prepare, "
        "no Promise: one round trip."
    )

    def chosen_without_phase_1() -> tuple[str, int, list[Text]] | None:
        # On a busy machine the lease may end before it is renewed, and phase 1 is needed again.
        master = cluster.wait_for_master()
        link = cluster.execute(next(uid for uid in UIDS if uid != master), "SET", THIRD).link
        lines = cluster.output_of_link(master, link)
        return None if any("Prepare" in line.plain for line in lines) else (master, link, lines)

    master, link, lines = cluster.wait(chosen_without_phase_1, "no master skipped the Prepare")
    narrator.excerpt(lines)
    cluster.check_reads(THIRD)
    narrator.found(
        f'{master} put "{THIRD}" into link {link}, without phase 1; all servers read it.'
    )


def lose_the_master(cluster: DemoCluster, narrator: Narrator) -> None:
    """Kill the master."""
    old = cluster.wait_for_master()
    left = [uid for uid in UIDS if uid != old]
    narrator.explain(
        f"The master, {old}, is killed with kill -9. The others respect its lease until it ends, "
        f"because {old} might still be alive and answering reads. Then they elect one of "
        "themselves."
    )
    began = time.monotonic()
    cluster.kill(old)
    new = cluster.wait_for_master(left)
    seconds = time.monotonic() - began
    link = cluster.execute(new, "SET", FOURTH).link
    cluster.output_of_link(new, link)
    words = (f"= {new} is master", f"{new}  is master", f"link {link} = ")
    narrator.excerpt(cluster.output(new, *words))
    cluster.check_reads(FOURTH, left)
    narrator.found(f'{new} was master {seconds:.1f} seconds later; link {link} holds "{FOURTH}".')


def agree_on_everything(cluster: DemoCluster, narrator: Narrator) -> None:
    """Bring the old master back, and compare all histories."""
    narrator.explain("The old master returns, learns that it is no longer master, and catches up.")
    dead = next(uid for uid in UIDS if cluster.status(uid) is None)
    cluster.start(dead, master=True)
    cluster.wait_for_status(
        dead, lambda found: found["value"] == FOURTH, f"{dead} did not learn the newest value"
    )
    narrator.excerpt(cluster.output(dead, "told by", "respects the lease")[:2])
    cluster.check_reads(FOURTH, [dead])
    links: dict[int, object] = {}
    for uid in UIDS:
        for link in cluster.history(uid):
            agreed = links.setdefault(link.number, link.holds)
            check(agreed == link.holds, f"{uid} has another link {link.number}")
    narrator.found(f"All servers agree on all {len(links)} links of the chain.")


def count_through_the_proxy(cluster: DemoCluster, narrator: Narrator) -> None:
    """Count on one connection, and kill masters before their replies are read."""
    narrator.explain(
        f"A Redis client that never retries sends INCR {COUNT:,} times to 'multipaxos proxy', "
        f"{AT_A_TIME} at a time. When a server dies, the proxy repeats what is unanswered at "
        "another, under the same id. So nothing is lost, and nothing counts twice."
    )
    with client_of_proxy(cluster) as client:
        while client.counted < COUNT:
            doomed = cluster.wait_for_master() if client.counted in KILLS_AT else None
            client.send(AT_A_TIME)
            if doomed:
                cluster.kill(doomed)
                narrator.excerpt([Text(f"At {client.counted:,}, the master {doomed} is killed.")])
            client.check_replies()
            if doomed:
                cluster.start(doomed, master=True)
    counts = {cluster.execute(uid, "GET", "count").result for uid in UIDS}
    check(counts == {str(COUNT)}, f"the servers have counted to {counts}")
    narrator.found(f"One connection got each number from 1 to {COUNT:,}; all servers agree.")


STEPS: tuple[tuple[str, Callable[[DemoCluster, Narrator], None]], ...] = (
    ("Three servers start and found a chain", found_a_chain),
    ("A value is chosen", choose_a_value),
    ("Two clients compare and set, and one succeeds", let_one_win),
    ("A server dies", lose_a_server),
    ("A majority continues", choose_without_it),
    ("The dead server returns and catches up", return_and_catch_up),
    ("All restart and elect a master", elect_a_master),
    ("With a master, one round trip is enough", choose_in_one_round_trip),
    ("The master dies, another takes over", lose_the_master),
    ("All servers agree on the whole chain", agree_on_everything),
    ("A plain Redis client counts while servers die", count_through_the_proxy),
)
