"""
Loads a package from the wheel of one part of multipaxos, such as the client.

No two distributions may own the same file, or uninstalling one would break the other. So a part
keeps its package in a folder of its own, and installs this file under the package's name. Python
prefers a package to a module, so the whole distribution is used whenever it is installed too.

A ``.pth`` file also names the folder, for type checkers. It is not enough for Python, which ignores
such files after ``pip install --target``.
"""

import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from os.path import dirname, join

if __name__ == "__main__":
    sys.exit("This part of multipaxos has no commands: install the distribution multipaxos")

if (folder := join(dirname(__file__), f"{__name__}-standalone")) not in sys.path:
    sys.path.append(folder)

# Skip this file, and any empty folder that an uninstalled distribution has left.
found = (PathFinder.find_spec(__name__, [entry]) for entry in sys.path)
spec = next(one for one in found if one and one.loader and one.submodule_search_locations)
sys.modules[__name__] = package = module_from_spec(spec)
spec.loader.exec_module(package)
