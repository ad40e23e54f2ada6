"""Print how many tests were skipped, and the command that installs what they need."""

import sys
from pathlib import Path

INSTALL = "apt-get install "


def summarize(reasons: list[str]) -> str:
    """Return the line for tests that were skipped for *reasons*, one reason each."""
    package_lists = [reason.partition(INSTALL)[2] for reason in reasons if INSTALL in reason]
    others = sorted({reason for reason in reasons if INSTALL not in reason})
    sentences = [f"{len(reasons)} tests were skipped"]
    if package_lists:
        packages = {package for names in package_lists for package in names.split()}
        command = INSTALL + " ".join(sorted(packages))
        sentences.append(
            f"{len(package_lists)} of them need programs that this command installs: {command}"
        )
    return "; ".join([*sentences, *others])


if __name__ == "__main__":
    reasons = Path(sys.argv[1]).read_text(encoding="utf-8").splitlines()
    if reasons:
        print(summarize(reasons))
