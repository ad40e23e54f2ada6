"""Say in one line how many tests were skipped, and what installs what they need."""

import sys
from pathlib import Path

INSTALL = "apt-get install "


def tell(reasons: list[str]) -> str:
    """Return the line for tests that were skipped for *reasons*, one reason each."""
    package_lists = [reason.partition(INSTALL)[2] for reason in reasons if INSTALL in reason]
    others = sorted({reason for reason in reasons if INSTALL not in reason})
    sentences = [f"{len(reasons)} tests were skipped"]
    if package_lists:
        packages = " ".join(
            sorted({package for names in package_lists for package in names.split()})
        )
        sentences.append(
            f"{len(package_lists)} of them need programs that this command installs: {INSTALL}{packages}"
        )
    return "; ".join([*sentences, *others])


if __name__ == "__main__":
    reasons = Path(sys.argv[1]).read_text(encoding="utf-8").splitlines()
    if reasons:
        print(tell(reasons))
