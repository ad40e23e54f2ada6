"""Say in one line how many tests were skipped, and what installs what they need."""

import sys
from pathlib import Path

INSTALL = "apt-get install "


def tell(reasons: list[str]) -> str:
    """Return the line for tests that were skipped for *reasons*, one reason each."""
    needy = [reason.partition(INSTALL)[2] for reason in reasons if INSTALL in reason]
    others = sorted({reason for reason in reasons if INSTALL not in reason})
    said = [f"{len(reasons)} tests were skipped"]
    if needy:
        packages = " ".join(sorted({package for names in needy for package in names.split()}))
        said.append(
            f"{len(needy)} of them need programs that this command installs: {INSTALL}{packages}"
        )
    return "; ".join([*said, *others])


if __name__ == "__main__":
    reasons = Path(sys.argv[1]).read_text(encoding="utf-8").splitlines()
    if reasons:
        print(tell(reasons))
