"""
Patroni's store (its *DCS*) on multipaxos.

Patroni looks for stores only in its own package, and has no entry points. So our wheels carry a
``.pth`` file, by which Python calls :func:`register` when it starts one of Patroni's commands.
That adds our store to Patroni's loader, validator and shutdown; none of its files changes.

Reading order: ``section`` (the YAML), ``connection`` (deadlines), ``multipaxos`` (the store), and
``health`` (warnings).
"""

import sys
from collections.abc import Callable, Sequence
from functools import partial
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

from typing_extensions import override

NAME = "multipaxos"
"""Patroni requires the same name for a store's section, module and class."""


def register() -> None:
    """Make the store known to Patroni, whether that is imported already or only later."""
    if not any(isinstance(finder, _Finder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _Finder())
        for name in _ADDITIONS.keys() & sys.modules.keys():
            _ADDITIONS[name](sys.modules[name])


def _add_store(dcs: Any) -> None:
    """List our module among Patroni's stores."""
    loader: Any = sys.modules["patroni.dynamic_loader"]
    its_modules = loader.iter_modules

    def iter_modules(package: str) -> list[str]:
        ours = [f"{__name__}.{NAME}"] if package == dcs.__name__ else []
        return [*its_modules(package), *ours]

    loader.iter_modules = dcs.iter_modules = iter_modules


def _add_section(validator: Any) -> None:
    """Let ``patroni --validate-config`` accept and check our section."""
    for choice, cases in validator.schema.validator.items():
        if isinstance(choice, validator.Or) and "etcd" in choice.args:
            choice.args = tuple(dict.fromkeys((*choice.args, NAME)))
            cases._schema[NAME] = partial(_validate, validator.schema)  # noqa: SLF001 - no other way


def _validate(schema: Any, section: object) -> None:
    """Check *section* as a start would; *schema* holds the rest of the file meanwhile."""
    from multipaxos.patroni.section import check_host, read_section  # noqa: PLC0415 - if in use

    if isinstance(section, dict):
        printed, section = section, section | {"name": schema.data.get("name", "")}
        # Patroni prints a section that fails. A URL among the hosts may have a password too.
        secret = [key for key, value in printed.items() if key == "password" or "@" in str(value)]
        printed.update(dict.fromkeys(secret, "(hidden)"))
    postgresql = schema.data.get("postgresql")
    check_host(read_section(section), postgresql and postgresql.get("data_dir"))


def _add_shutdown(daemon: Any) -> None:
    """Tell our store when Patroni begins to shut down, which ``AbstractDCS`` has no method for."""

    def announced(method: Callable[[Any], Any]) -> Callable[[Any], Any]:
        def announcing(patroni: Any) -> Any:
            if hurry := getattr(getattr(patroni, "dcs", None), "hurry_to_stop", None):
                hurry()
            return method(patroni)

        return announcing

    # After SIGTERM, the interrupted loop makes one more call before the shutdown proper.
    base = daemon.AbstractPatroniDaemon
    base.api_sigterm, base.shutdown = announced(base.api_sigterm), announced(base.shutdown)


_ADDITIONS: dict[str, Callable[[Any], None]] = {
    "patroni.daemon": _add_shutdown,
    "patroni.dcs": _add_store,
    "patroni.validator": _add_section,
}
"""What to do with each of these modules once Patroni has imported it."""


class _Finder:
    """Finds the modules of :data:`_ADDITIONS` where Python would, and gives them our loader."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, _: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _ADDITIONS else None
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        try:
            _ADDITIONS[self.name](module)
        except (AttributeError, KeyError) as error:
            # Patroni may use another store, and must then run as if we were not installed.
            sys.stderr.write(f"multipaxos does not support this version of Patroni: {error!r}\n")
