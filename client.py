"""
Send a value to the service. To learn multi-Paxos, start in the folder example/ instead.

That folder has a small client.py of its own, and example/README.md is its guide.
Here, "python client.py A VALUE" is "multipaxos client A VALUE".
"""

import sys

try:
    from multipaxos.cli import main
except ModuleNotFoundError as missing:
    sys.stderr.write(
        f"This Python has no module {missing.name}: activate .venv if you have it, or run: "
        "python -m pip install .\n"
    )
    sys.exit(2)

if __name__ == "__main__":
    if {"-h", "--help"} & {*sys.argv} and "--" not in sys.argv:
        sys.stdout.write(f"{__doc__}\n".lstrip())
    advice = "This is the service's client. For the example's servers, use example/client.py."
    main(["client", *sys.argv[1:]], prog_name="multipaxos", obj=advice)
