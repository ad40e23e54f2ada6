"""
Makes multipaxos a distributed configuration store (DCS) for Patroni, PostgreSQL's failover manager.

Patroni looks for stores only in its own package, and has no entry points. So our wheels carry a
``.start`` file, and a ``.pth`` file for Pythons before 3.15. Through them, Python calls
:func:`register` when it starts one of Patroni's commands. That adds our store to Patroni's loader,
validator and shutdown; none of its files changes.

Reading order: ``config_section`` (our section of Patroni's YAML file), ``connection`` (deadlines),
``multipaxos`` (the store), and ``health`` (warnings).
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
    """Register the store with Patroni, whether Patroni is imported already or only later."""
    if not any(isinstance(finder, _PatchingFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _PatchingFinder())
        for name in _PATCHES.keys() & sys.modules.keys():
            _PATCHES[name](sys.modules[name])


def _patch_dcs_loader(dcs: Any) -> None:
    """List our module among Patroni's stores."""
    loader: Any = sys.modules["patroni.dynamic_loader"]
    original_iter_modules = loader.iter_modules

    def iter_modules(package: str) -> list[str]:
        extra_modules = [f"{__name__}.{NAME}"] if package == dcs.__name__ else []
        return [*original_iter_modules(package), *extra_modules]

    loader.iter_modules = dcs.iter_modules = iter_modules


def _patch_validator(validator: Any) -> None:
    """Let ``patroni --validate-config`` accept and check our section."""
    for choice, cases in validator.schema.validator.items():
        if isinstance(choice, validator.Or) and "etcd" in choice.args:
            choice.args = tuple(dict.fromkeys((*choice.args, NAME)))
            cases._schema[NAME] = partial(_validate, validator.schema)  # noqa: SLF001 - no other way


def _validate(schema: Any, section: object) -> None:
    """Run the start-up checks on *section*. ``schema.data`` holds the whole configuration."""
    # Imported late, because Patroni may use another store.
    from multipaxos.patroni.config_section import check_host, read_section  # noqa: PLC0415

    if isinstance(section, dict):
        printed = section
        section = section | {"name": schema.data.get("name", "")}
        # Patroni prints an invalid section, so hide the password, and any URL that may contain one.
        secret_keys = [
            key for key, value in printed.items() if key == "password" or "@" in str(value)
        ]
        printed.update(dict.fromkeys(secret_keys, "(hidden)"))
    postgresql = schema.data.get("postgresql")
    check_host(read_section(section), postgresql and postgresql.get("data_dir"))


def _patch_shutdown(daemon: Any) -> None:
    """Notify our store when Patroni begins to shut down. ``AbstractDCS`` has no hook for that."""

    def with_shutdown_notice(method: Callable[[Any], Any]) -> Callable[[Any], Any]:
        def wrapper(patroni: Any) -> Any:
            dcs = getattr(patroni, "dcs", None)
            prepare_for_shutdown = getattr(dcs, "prepare_for_shutdown", None)
            if prepare_for_shutdown:
                prepare_for_shutdown()
            return method(patroni)

        return wrapper

    # After SIGTERM, the interrupted loop makes one more call before the shutdown proper.
    base = daemon.AbstractPatroniDaemon
    # Look up both methods first, so that nothing is patched if either is missing.
    api_sigterm = with_shutdown_notice(base.api_sigterm)
    shutdown = with_shutdown_notice(base.shutdown)
    base.api_sigterm = api_sigterm
    base.shutdown = shutdown


_PATCHES: dict[str, Callable[[Any], None]] = {
    "patroni.daemon": _patch_shutdown,
    "patroni.dcs": _patch_dcs_loader,
    "patroni.validator": _patch_validator,
}
"""What to do with each of these modules once Patroni has imported it."""


class _PatchingFinder:
    """Finds the modules of :data:`_PATCHES` where Python would, and gives them our loader."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, _: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _PATCHES else None
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _PatchingLoader(name, spec.loader.path)
        return spec


class _PatchingLoader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        try:
            _PATCHES[self.name](module)
        except (AttributeError, KeyError) as error:
            # Patroni may use another store, and must then run as if we were not installed.
            sys.stderr.write(f"multipaxos does not support this version of Patroni: {error!r}\n")
