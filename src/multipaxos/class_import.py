"""Imports a class by a name of the form ``package.module:Class``."""

from importlib import import_module

from multipaxos.errors import MultipaxosError


class ClassNotFoundError(MultipaxosError, ValueError):
    """There is no such class; the message says why."""


def is_class_name(name: str) -> bool:
    """Return whether *name* has the form ``package.module:Class``."""
    module_name, _, class_name = name.partition(":")
    return bool(module_name) and class_name.isidentifier()


def import_class(name: str) -> object:
    """
    Import and return the object called *name*.

    Raises ClassNotFoundError; if the import failed, that exception is its cause.
    """
    module_name, _, class_name = name.partition(":")
    if module_name.endswith(".py"):
        suggestion = f"{module_name.removesuffix('.py')}:{class_name}"
        raise ClassNotFoundError(f"{name} names a file: write the module, {suggestion}")
    try:
        module = import_module(module_name)
    except Exception as error:
        raise ClassNotFoundError(f"cannot import {module_name}: {error}") from error
    if not hasattr(module, class_name):
        raise ClassNotFoundError(f"module {module_name} has no class {class_name}")
    return getattr(module, class_name)
