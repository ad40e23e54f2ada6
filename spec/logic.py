"""
Reads the plain Python of the rules and the invariants as formulas for z3.

An object becomes a constant of an uninterpreted sort, so nothing limits how many there are. A field
becomes a function of its object, a set a relation, and a method without a body any function at all.
``and``, ``all`` and the like cannot be overloaded, so they are rewritten to calls first.
"""

import ast
import inspect
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache, partial
from types import ModuleType
from typing import Any

import z3
from typing_extensions import override

Formula = Any
"""An expression of z3, or a constant of Python."""

NUMBERS = {"bool": z3.BoolSort(), "int": z3.IntSort(), "float": z3.RealSort()}
UNDERSTOOD = (
    *(ast.arguments, ast.arg, ast.Expr, ast.Assign, ast.Assert, ast.If, ast.Return, ast.Call),
    *(ast.Name, ast.Attribute, ast.Subscript, ast.Constant, ast.Tuple, ast.expr_context),
    *(ast.BoolOp, ast.boolop, ast.UnaryOp, ast.Not, ast.BinOp, ast.operator, ast.Compare),
    *(ast.Eq, ast.NotEq, ast.Lt, ast.LtE, ast.Gt, ast.GtE, ast.In, ast.NotIn),
    *(ast.GeneratorExp, ast.SetComp, ast.comprehension, ast.FunctionDef),
)
"""Anything else, such as a loop, is refused, because it would be misread."""


class Rewriter(ast.NodeTransformer):
    """Turns the operators and statements that Python evaluates itself into calls of ``logic``."""

    @override
    def generic_visit(self, node: ast.AST) -> ast.AST:
        """Refuse what is not understood."""
        if not isinstance(node, UNDERSTOOD):
            raise SyntaxError(f"the proof cannot read {ast.dump(node)}")  # noqa: TRY004
        return super().generic_visit(node)

    @override
    def visit(self, node: ast.AST) -> Any:  # noqa: C901, PLR0911 - a table
        """Rewrite the parts of *node*, and then *node*."""
        match self.generic_visit(node):
            case ast.BoolOp(op, values):
                return _call("both" if isinstance(op, ast.And) else "either", *values)
            case ast.UnaryOp(_, operand):
                return _call("no", operand)
            case ast.Compare(left, ops, rights):
                return _call("both", *map(_comparison, [left, *rights], ops, rights))
            case ast.Call(ast.Name("bool"), [value]):
                return _call("both", value)
            case ast.Call(ast.Name("all" | "any" as name), [items]):
                return _call(f"{name}_of", _later(items))
            case ast.SetComp(item, loops):
                return _call("set_of", _later(ast.GeneratorExp(item, loops)))
            case ast.comprehension(target, domain, tests):
                return ast.comprehension(target, domain, [_call("only", test) for test in tests], 0)
            case ast.Assert(test):
                return ast.Expr(_call("require", ast.Constant(None), test))
            case ast.If(test, body, []) if all(map(_is_effect, body)):
                return ast.With([ast.withitem(_call("when", test))], body)
            case ast.If():
                raise SyntaxError("an 'if' may only have conditions and effects, and no 'else'")
        return node


def _call(name: str, *arguments: ast.expr) -> ast.expr:
    return ast.Call(
        ast.Attribute(ast.Name("logic", ast.Load()), name, ast.Load()), [*arguments], []
    )


def _later(body: ast.expr) -> ast.expr:
    return ast.Lambda(ast.arguments([], [], None, [], [], None, []), body)


def _comparison(left: ast.expr, op: ast.cmpop, right: ast.expr) -> ast.expr:
    if not isinstance(op, ast.In | ast.NotIn):
        return ast.Compare(left, [op], [right])
    is_in = _call("is_in", left, right)
    return is_in if isinstance(op, ast.In) else _call("no", is_in)


def _is_effect(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.Assign):
        return all(isinstance(target, ast.Attribute) for target in statement.targets)
    return isinstance(statement, ast.Expr)


@cache
def _rewritten(function: Callable[..., Any]) -> Any:
    source = inspect.getsource(function)
    tree: Any = ast.parse(f"if 1:\n{source}" if source[0] == " " else source).body[0]
    definition: Any = tree.body[0] if isinstance(tree, ast.If) else tree
    definition.returns = None
    for argument in definition.args.args:
        argument.annotation = None
    module = ast.Module([Rewriter().visit(definition)], [])
    return compile(ast.fix_missing_locations(module), function.__name__, "exec")


def parameters_of(function: Callable[..., Any]) -> dict[str, str]:
    """Return the name and the type of each parameter of *function* but the first."""
    parameters = [*inspect.signature(function).parameters.values()][1:]
    return {each.name: each.annotation for each in parameters}


def _names_in(annotation: str) -> list[str]:
    """Return ``Link`` and ``Run`` for ``set[tuple[Link, Run]]``."""
    return re.findall(r"(\w+)(?:$|[],])", annotation)


class Thing:
    """An object of the specification. Its fields are looked up in the state of its *logic*."""

    logic: "Logic"
    kind: str
    term: Formula

    def __init__(self, logic: "Logic", term: Formula) -> None:
        vars(self).update(logic=logic, term=term, kind=term.sort().name().partition(" ")[0])

    def __getattr__(self, name: str) -> Any:
        return self.logic.get(self, name)

    @override
    def __setattr__(self, name: str, value: Any) -> None:
        self.logic.put(self, name, value)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.logic.members_of(self))

    @override
    def __eq__(self, other: object) -> Formula:
        return self.term == _terms(other)[0]

    @override
    def __ne__(self, other: object) -> Formula:
        return self.term != _terms(other)[0]

    def __lt__(self, other: "Thing") -> Formula:
        return self.logic.rank(self.term) < self.logic.rank(other.term)

    def __le__(self, other: "Thing") -> Formula:
        return self.logic.rank(self.term) <= self.logic.rank(other.term)

    __hash__ = None  # type: ignore[assignment]


class Relation:
    """A set of rows of *kinds*. *has* tells whether it holds one; *store* saves a changed copy."""

    def __init__(
        self,
        logic: "Logic",
        kinds: Sequence[str],
        has: Callable[..., Formula],
        store: Callable[["Relation"], None] | None = None,
    ) -> None:
        self.logic, self.kinds, self.has, self.store = logic, kinds, has, store

    def __iter__(self) -> Iterator[Any]:
        """Yield one row that stands for all."""
        row = [self.logic.bind(kind) for kind in self.kinds]
        self.logic.only(self.has(*_terms(tuple(row))))
        yield tuple(row) if len(row) > 1 else row[0]

    def add(self, row: Any) -> None:
        """Put *row* in."""
        self._change(lambda *xs: z3.Or(self.has(*xs), _equal(xs, _terms(row))))

    def discard(self, row: Any) -> None:
        """Take *row* out."""
        self._change(lambda *xs: z3.And(self.has(*xs), z3.Not(_equal(xs, _terms(row)))))

    def _change(self, has: Callable[..., Formula]) -> None:
        assert self.store is not None, "only a field can be changed"
        self.store(Relation(self.logic, self.kinds, has))


def _terms(row: Any) -> list[Formula]:
    things = row if isinstance(row, tuple) else (row,)
    return [each.term if isinstance(each, Thing) else each for each in things]


def _equal(row: Sequence[Formula], other: Sequence[Formula]) -> Formula:
    return z3.And([x == y for x, y in zip(row, other, strict=True)])


class Logic:
    """
    The world of the module *rules*, as formulas. With *sizes*, it has so many things of each kind.

    State: the *changed* fields, each as a function of the state before; and the *conditions* of the
    steps taken since :meth:`reset`, with the names of their rules.
    """

    def __init__(self, rules: ModuleType, sizes: Mapping[str, int] | None = None) -> None:
        self.rules = rules
        self.sizes = sizes or {}
        self.changed: dict[tuple[str, str], Callable[..., Formula]] = {}
        self.conditions: list[tuple[str | None, Formula]] = []
        self._sorts: dict[str, Any] = dict(NUMBERS)
        self._guards: list[Formula] = []
        self._scopes: list[tuple[list[Formula], list[Formula]]] = []
        self.rank = self._function("rank", "ProposalID", "int")
        self.world = self.any("World", "world")
        self._names = {
            "logic": self,
            "every": lambda kind: Relation(self, [kind], lambda _: True),
            **{name: self.any("ProposalID", name) for name in ("NONE", "ONE")},
            **{kind: kind for kind in ("Link", "ProposalID", "Quorum", "Renewal", "Server")},
        }

    def reset(self) -> None:
        """Go back to the state before any step."""
        self.changed, self.conditions = {}, []

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return what *function* says of *arguments*, and take its steps."""
        names = function.__globals__ | self._names
        exec(_rewritten(function), names)  # noqa: S102
        return names[function.__name__](*arguments)

    def call_with_any(self, function: Callable[..., Any]) -> Any:
        """Call *function* with the world, and with any other arguments whatever."""
        arguments = (self.any(kind, name) for name, kind in parameters_of(function).items())
        return self.call(function, self.world, *arguments)

    def numbers_are_ordered(self) -> Formula:
        """Return that no two proposal numbers have one rank, so that their order is total."""
        b = z3.Const("b", self._sort("ProposalID"))
        if self.sizes:
            return z3.And([self.rank(each) == n for n, each in enumerate(_things_of(b.sort()))])
        numbered = self._function("numbered", "int", "ProposalID")
        return self._for_all([b], numbered(self.rank(b)) == b)

    # -- things and their fields -------------------------------------------------------------------

    def any(self, kind: str, name: str) -> Any:
        """Return a thing of *kind*, of which nothing is known."""
        if kind.startswith("dict"):
            return _Table(self, self._function(name, *_names_in(kind)))
        return self.wrap(z3.Const(name, self._sort(kind)))

    def wrap(self, term: Formula) -> Any:
        """Return the thing that *term* stands for."""
        return term if term.sort().name() in ("Bool", "Int", "Real") else Thing(self, term)

    def get(self, thing: Thing, name: str) -> Any:
        """Return the field or the method *name* of *thing*."""
        if name == "uid":  # The name of a server stands for that server.
            owner = self._function(f"{thing.kind}.uid", thing.kind, "Server")
            return thing if thing.kind == "Server" else Thing(self, owner(thing.term))
        if name == "require":
            return self.require
        method = getattr(getattr(self.rules, thing.kind), name, None)
        if not inspect.isfunction(method):
            return self._value(thing, name, self._annotation(thing, name))
        if not hasattr(method, "__isabstractmethod__"):
            return partial(self.call, method, thing)
        return partial(self._value, thing, name, method.__annotations__["return"])

    def put(self, thing: Thing, name: str, value: Any) -> None:
        """Set the field *name* of *thing*, unless an ``if`` around this says otherwise."""
        old = self._field(thing, name, self._annotation(thing, name))
        guard = z3.And(*self._guards, True)  # noqa: FBT003

        def new(owner: Formula, *row: Formula) -> Formula:
            if isinstance(value, set):
                assert not value, "only the empty set can be written down"
                said = False
            else:
                said = value.has(*row) if row else _terms(value)[0]
            return z3.If(z3.And(owner == thing.term, guard), said, old(owner, *row))

        self.changed[thing.kind, name] = new

    def members_of(self, quorum: Thing) -> Relation:
        """Return the servers in *quorum*."""
        has = self._function("has", "Quorum", "Server", "bool")
        return Relation(self, ["Server"], partial(has, quorum.term))

    def _annotation(self, thing: Thing, name: str) -> str:
        return str(getattr(self.rules, thing.kind).__annotations__[name])

    def _value(self, thing: Thing, name: str, annotation: str, *arguments: Thing) -> Any:
        function = self._field(thing, name, annotation, *(each.kind for each in arguments))
        value = partial(function, thing.term, *_terms(arguments))
        if "[" in annotation:
            return Relation(self, _names_in(annotation), value, partial(self.put, thing, name))
        return self.wrap(value())

    def _field(self, thing: Thing, name: str, annotation: str, *kinds: str) -> Any:
        result = [*_names_in(annotation), "bool"] if "[" in annotation else [annotation]
        before = self._function(f"{thing.kind}.{name}", thing.kind, *kinds, *result)
        return self.changed.get((thing.kind, name), before)

    def _function(self, name: str, *kinds: str) -> Any:
        return z3.Function(name, *map(self._sort, kinds))

    def _sort(self, kind: str) -> Any:
        if kind not in self._sorts:
            size = self.sizes.get(kind)
            self._sorts[kind] = _small(kind, size) if size else z3.DeclareSort(kind)
        return self._sorts[kind]

    # -- what the rewritten code calls -------------------------------------------------------------

    def require(self, rule: str | None, condition: Formula) -> None:
        """Note a condition of the step; that of an ``assert`` is no *rule*."""
        self.conditions.append((rule, z3.Implies(self.both(*self._guards), self.both(condition))))

    @contextmanager
    def when(self, condition: Formula) -> Iterator[None]:
        """Stand for ``if``."""
        self._guards.append(self.both(condition))
        yield
        self._guards.pop()

    def both(self, *values: Any) -> Formula:
        """Stand for ``and``."""
        return z3.And([self._truth(value) for value in values])

    def either(self, *values: Any) -> Formula:
        """Stand for ``or``."""
        return z3.Or([self._truth(value) for value in values])

    def no(self, value: Any) -> Formula:
        """Stand for ``not``."""
        return z3.Not(self._truth(value))

    def is_in(self, row: Any, rows: Any) -> Formula:
        """Stand for ``in``."""
        if isinstance(rows, tuple):
            return z3.Or([row == each for each in rows])
        return (self.members_of(rows) if isinstance(rows, Thing) else rows).has(*_terms(row))

    def all_of(self, items: Callable[[], Iterator[Any]]) -> Formula:
        """Stand for ``all``."""
        variables, premise, claim = self._one_for_all(items)
        return self._for_all(variables, z3.Implies(premise, self._truth(claim)))

    def any_of(self, items: Callable[[], Iterator[Any]]) -> Formula:
        """Stand for ``any``."""
        variables, premise, claim = self._one_for_all(items)
        return z3.Not(self._for_all(variables, z3.Not(z3.And(premise, self._truth(claim)))))

    def set_of(self, items: Callable[[], Iterator[Any]]) -> Relation:
        """Stand for ``{v for v in ... if ...}``."""
        (variable,), premise, item = self._one_for_all(items)
        assert item.term.eq(variable), "only a subset can be written down"
        return Relation(self, [item.kind], lambda x: z3.substitute(premise, (variable, x)))

    def bind(self, kind: str) -> Any:
        """Return a new variable of the innermost ``for``."""
        count = sum(len(variables) for variables, _ in self._scopes)
        thing = self.any(kind, f"{kind}#{count}")
        self._scopes[-1][0].append(thing.term)
        return thing

    def only(self, condition: Formula) -> bool:
        """Stand for the ``if`` of the innermost ``for``."""
        self._scopes[-1][1].append(self._truth(condition))
        return True

    def _for_all(self, variables: Sequence[Formula], body: Formula) -> Formula:
        if not self.sizes:
            return z3.ForAll(variables, body)
        # In a small world, "for all" is a long "and", on which the solver always comes to an end.
        for variable in variables:
            things = _things_of(variable.sort())
            body = z3.And([z3.substitute(body, (variable, thing)) for thing in things])
        return body

    def _one_for_all(
        self, items: Callable[[], Iterator[Any]]
    ) -> tuple[list[Formula], Formula, Any]:
        self._scopes.append(([], []))
        (item,) = items()
        variables, premises = self._scopes.pop()
        return variables, z3.And(premises), item

    def _truth(self, value: Any) -> Formula:
        """Return *value* as Python would test it: a set is true if it holds anything."""
        if isinstance(value, Relation | Thing):
            return self.any_of(lambda: (True for _ in value))
        return z3.BoolVal(value) if isinstance(value, bool) else value


@cache
def _small(kind: str, size: int) -> Any:
    return z3.EnumSort(f"{kind} of {size}", [f"{kind} {n} of {size}" for n in range(size)])[0]


def _things_of(sort: Any) -> list[Formula]:
    return [sort.constructor(n)() for n in range(sort.num_constructors())]


class _Table:
    def __init__(self, logic: Logic, function: Any) -> None:
        self._logic, self._function = logic, function

    def __getitem__(self, key: Thing) -> Any:
        return self._logic.wrap(self._function(key.term))
