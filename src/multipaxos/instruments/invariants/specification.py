"""
Loads the protocol's executable specification, ``spec/rules.py``.

A wheel has it beside this file, and a checkout under its root.
"""

import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import TYPE_CHECKING

_HERE = Path(__file__).resolve().parent
PATH = _HERE / "rules.py"
if not PATH.exists():
    PATH = _HERE.parents[3] / "spec" / "rules.py"

if TYPE_CHECKING:
    from spec import rules as rules  # noqa: PLC0414 - an explicit re-export
else:
    _module_spec = spec_from_file_location(f"{__package__}.rules", PATH)
    rules = sys.modules[_module_spec.name] = module_from_spec(_module_spec)
    _module_spec.loader.exec_module(rules)
