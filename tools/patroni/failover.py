"""Start three PostgreSQL servers under Patroni, write rows, kill the primary, and count them."""

import sys
import time

from tools.patroni.hosts import NAMES, Writer, kill, primary_of, running_hosts


def main() -> None:
    """Exit with 1 if a committed row is lost."""
    print("Starting three Patronis, each with PostgreSQL and a multipaxos server ...", flush=True)
    with running_hosts(dict.fromkeys(NAMES, "127.0.0.1")) as hosts:
        old = primary_of(hosts)
        writer = Writer(hosts)
        print(old.members(), end="", flush=True)
        writer.wait_for_rows(50)
        kill(old)
        began = time.monotonic()
        print(f"Killed the primary, {old.name}, after {len(writer.committed)} rows.")
        print("The others wait until its leader key expires, 20 s at most ...", flush=True)

        new = primary_of([host for host in hosts if host is not old])
        print(f"{new.name} is the primary, {time.monotonic() - began:.0f} s after the kill.")
        writer.wait_for_rows(20)
        if writer.end_and_count(new):
            sys.exit(1)


if __name__ == "__main__":
    main()
