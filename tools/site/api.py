"""
Make the API reference from the docstrings: a page for each module, and for each large class.

pdoc finds the members of each class, the docstrings of fields, and the signatures. It looks at the
imported objects, so the reference also has the methods that the source derives from coroutines.
"""

import inspect
import re
import sys
import warnings
from collections.abc import Iterator
from dataclasses import is_dataclass
from importlib import import_module
from inspect import Parameter
from typing import Any, NamedTuple, Unpack, get_args, get_origin, get_type_hints

from pdoc.doc import Class, Doc, Function, Module, Variable
from tools.site.paths import ROOT

from multipaxos.recipes.base.recipe import RecipeOptions, StoreOrSession

LIST = "docs/reference/public-api.md"
SHARED_PAGE_MEMBERS_MAX = 4
"""A class with more members gets its own page. A page with hundreds of signatures loads slowly."""
FIRST = ("join", "join_async", "connect", "connect_async", "Store", "ReplicatedDict", "Lock")
"""The names that most readers look for. The others follow in the order of the list."""
WITH_MEMBERS = ("multipaxos", "multipaxos.client", "multipaxos.recipes", "composable_paxos")
"""The modules whose classes are shown with their methods, which makes those methods public API."""
INTERNAL = {"after_fork", "options", "server", "leases", "runner"}
"""Members without an underscore that only this project uses."""
OURS = "multipaxos", "composable_paxos"
VALUE_LENGTH_MAX = 100


class Reference(NamedTuple):
    """The API reference."""

    pages: dict[str, str]
    """The text of each page by its path, including the list with links to the other pages."""
    menu: list[dict[str, object]]
    """A group for each section of the list."""


def reference() -> Reference:
    """Describe all names in the list of public names."""
    # pdoc quotes an annotation that it cannot resolve, which is good enough.
    warnings.filterwarnings("ignore", "Error parsing type annotation")
    listing = (ROOT / LIST).read_text(encoding="utf-8")
    pages = {}
    menu: list[dict[str, object]] = []
    targets: dict[object, str] = {}
    for section in listing.split("\n## ")[1:]:
        group = []
        for row in re.finditer(r"(?m)^\| `([\w.]+)` \|(.*)\|$", section):
            module = row[1]
            names = sorted(
                re.findall(r"`(\w+)`", row[2]), key=lambda name: (*FIRST, name).index(name)
            )
            module_pages = _module_pages(module, names, targets)
            pages.update(module_pages)
            paths = list(module_pages)
            group.append(
                {module.removeprefix("multipaxos."): paths if len(paths) > 1 else paths[0]}
            )
            listing = listing.replace(row[0], f"| `{module}` | {_links(module, names, targets)} |")
        if group:
            menu.append({section.partition("\n")[0]: group})
    return Reference(pages | {LIST: listing}, menu)


def _module_pages(module: str, names: list[str], targets: dict[object, str]) -> dict[str, str]:
    """
    Return the page of *module*, and the pages of its large classes, by their paths.

    *targets* records where each object is described. Objects that it already has only get a link.
    """
    class_pages = {}
    entries = []
    if module == "multipaxos.recipes":
        entries += ["## `Options`", _markdown(inspect.getdoc(RecipeOptions))]
    for name in names:
        if _identity(module, name) in targets:
            continue
        entry = list(_entry(_describe(module, name), module, name))
        if sum(part.startswith("### ") for part in entry) > SHARED_PAGE_MEMBERS_MAX:
            target = f"{module}.{name}.md"
            lead = [f"# {name}", f"Import this class from [`{module}`]({module}.md)."]
            promoted = [part.removeprefix("#") for part in entry[1:]]
            class_pages[f"docs/api/{target}"] = "\n\n".join(lead + promoted) + "\n"
        else:
            target = f"{module}.md#{module}.{name}"
            entries += entry
        targets[_identity(module, name)] = target
    text = "\n\n".join([f"# {module}", _links(module, names, targets), *entries]) + "\n"
    return {f"docs/api/{module}.md": text} | class_pages


def _identity(module: str, name: str) -> object:
    """Return a key that is the same for all modules that offer one class or function."""
    public_object = getattr(import_module(module), name)
    is_shared = inspect.isclass(public_object) or inspect.isfunction(public_object)
    return public_object if is_shared else (module, name)


def _links(module: str, names: list[str], targets: dict[object, str]) -> str:
    return ", ".join(f"[`{name}`](../api/{targets[_identity(module, name)]})" for name in names)


def _describe(module: str, name: str) -> Doc[Any]:
    public_object = getattr(import_module(module), name)
    if inspect.isfunction(public_object) or (
        inspect.isclass(public_object) and not hasattr(public_object, "__origin__")
    ):
        kind: type[Doc[Any]] = Class if inspect.isclass(public_object) else Function
        defined_in = public_object.__module__
        qualname = public_object.__qualname__
        return kind(defined_in, qualname, public_object, (defined_in, qualname))
    return _variable(module, name)


def _variable(module: str, name: str) -> Doc[Any]:
    """Describe a constant or an alias. Its docstring is in the module that assigns it."""
    public_object = getattr(import_module(module), name)
    our_modules = [loaded for key, loaded in sorted(sys.modules.items()) if key.startswith(OURS)]
    for candidate in (import_module(module), *our_modules):
        if vars(candidate).get(name) is public_object:
            text = Module(candidate)._var_docstrings.get(name)  # noqa: SLF001
            if text:
                break
    else:
        text = ""
    return Variable(
        module, name, taken_from=(module, name), docstring=text, default_value=public_object
    )


def _entry(doc: Doc[Any], module: str, name: str) -> Iterator[str]:
    yield f"## `{name}` {{#{module}.{name}}}"
    if isinstance(doc, Class):
        yield from _class(doc, name, has_members=module in WITH_MEMBERS)
        return
    if isinstance(doc, Function):
        yield _code(_signature(doc, name, doc.obj))
    elif isinstance(doc, Variable) and len(value_text := doc.default_value_str) <= VALUE_LENGTH_MAX:
        yield _code(f"{name} = {_shorten_types(value_text)}" if value_text else name)
    yield _markdown(doc.docstring)


def _class(doc: Class, name: str, *, has_members: bool) -> Iterator[str]:
    members = {
        key: _as_called(member, doc) for key, member in doc.members.items() if _is_ours(member)
    }
    constructor = members.get("__init__")
    if isinstance(constructor, Function):
        yield _code(_signature(constructor, name, None).replace("def ", "class ", 1))
    else:
        bases = ", ".join(base.__name__ for base in doc.obj.__bases__ if base is not object)
        fields = doc.members.get("__new__") if hasattr(doc.obj, "_fields") else None
        if fields:
            yield _code(f"class {name}{inspect.signature(doc.obj)}")
        else:
            yield _code(f"class {name}({bases})")
    yield _markdown(doc.docstring)
    if constructor and "__init__" in vars(doc.obj) and not is_dataclass(doc.obj):
        initializer = vars(doc.obj)["__init__"]
        yield _markdown(inspect.getdoc(initializer) if initializer.__doc__ else "")
    if not has_members:
        return
    for key, member in members.items():
        if key[0] != "_" and key not in INTERNAL and member.docstring:
            yield f"### `{key}` {{#{name}.{key}}}"
            if isinstance(member, Function):
                yield _code(_signature(member, key, getattr(doc.obj, key)))
            elif isinstance(member, Variable):
                yield _code(_shorten_types(f"{key}{member.annotation_str}"))
            yield _markdown(member.docstring)


def _as_called(member: Doc[Any], owner: Class) -> Doc[Any]:
    """Describe the method that a caller gets. pdoc would describe a descriptor around it."""
    method = getattr(owner.obj, member.name, None)
    if inspect.isfunction(method) and method is not inspect.getattr_static(owner.obj, member.name):
        return Function(member.modulename, member.qualname, method, member.taken_from)
    return member


def _is_ours(member: Doc[Any]) -> bool:
    return member.taken_from[0].startswith(OURS)


def _signature(doc: Function, name: str, function: object) -> str:
    """Return the signature of *doc*. A blocking *function* may only wrap a coroutine function."""
    signature = doc.signature_without_self if "." in doc.qualname else doc.signature
    parameters = [param for param in signature.parameters.values() if param.name[0] != "_"]
    if parameters and get_origin(parameters[-1].annotation) is Unpack:
        (options,) = get_args(parameters.pop().annotation)
        parameters += [
            Parameter(key, Parameter.KEYWORD_ONLY, default=..., annotation=annotation)
            for key, annotation in get_type_hints(options).items()
        ]
    begin = f"{'async def' if inspect.iscoroutinefunction(function) else 'def'} {name}"
    return begin + _shorten_types(str(signature.replace(parameters=parameters)))


def _shorten_types(text: str) -> str:
    """Leave out the modules of types, and call a recipe's first argument what the manual does."""
    text = re.sub(r"<class '([\w.]+)'>", r"\1", text).replace("= Ellipsis", "= ...")
    text = re.sub(r"\b(?:[a-z_]\w*\.)+(?=[A-Z])|~(?=[A-Z])", "", text)
    return re.sub(f"'?{re.escape(str(StoreOrSession))}'?", "Store | Session", text)


def _code(text: str) -> str:
    return f"```python\n{text}\n```"


def _markdown(docstring: str | None) -> str:
    """Convert the little reStructuredText markup that the docstrings use."""
    text = re.sub(r":\w+:`~[\w.]*?(\w+)`", r"`\1`", docstring or "")
    text = re.sub(r":\w+:`\.?([^`]+)`", r"`\1`", text).replace("``", "`")
    text = re.sub(r"(?m)^::\n|(?<=:):$", "", text)
    return re.sub(r"(?m)^>>> .*(?:\n.+)*", r"```pycon\n\g<0>\n```", text)
