"""Lists a server's settings, its metrics, and the alarms on those metrics."""

import ast
import inspect
import textwrap
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import fields

import yaml
from harness.virtual.monitored_server import MonitoredServer
from tools.site.lists.markdown import (
    code_list,
    definition_list,
    format_number,
    table,
)
from tools.site.paths import ROOT

from multipaxos.chain.events import Reason
from multipaxos.chain.settings import Settings
from multipaxos.runtime.monitoring.metrics import OUTCOME_LABELS
from multipaxos.runtime.peers.receiving import DropReason


def settings() -> str:
    """List the settings."""
    help_text = _attribute_docstrings(Settings)
    names = [field.name for field in fields(Settings)]
    retired = [name for name in names if help_text[name].startswith("No effect")]
    rows = table(
        ("setting", "default", "meaning"),
        [
            (f"`{name}`", format_number(getattr(Settings(), name)), help_text[name])
            for name in names
            if name not in retired
        ],
    )
    return f"{rows}Accepted, but without effect: {code_list(retired)}.\n\n"


def _attribute_docstrings(cls: type) -> Mapping[str, str]:
    """Return the docstrings of the attributes of *cls*, by attribute name."""
    (tree,) = ast.parse(textwrap.dedent(inspect.getsource(cls))).body
    assert isinstance(tree, ast.ClassDef)
    docstrings = {}
    for attribute, below in zip(tree.body, tree.body[1:], strict=False):
        match attribute, below:
            case (
                ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)),
                ast.Expr(value=ast.Constant(value=str(text))),
            ):
                docstrings[name] = " ".join(text.replace("``", "`").split())
    return docstrings


def metrics() -> str:
    """List the metrics by type, with their help texts."""
    server = MonitoredServer()
    server.peer_silence_seconds = {"B": 1.0}
    server.sample_peer_clock("B")
    suffixes = {"counter": "_total", "info": "_info"}
    headings = {
        "counter": "Counters",
        "histogram": "Histograms",
        "gauge": "Gauges",
        "info": "Gauges",
    }
    by_heading: dict[str, dict[str, str]] = defaultdict(dict)
    standard = []
    for family in server.metrics.registry.collect():
        labels = {label for sample in family.samples for label in sample.labels} - {"le"}
        name = family.name + suffixes.get(family.type, "")
        name += f"{{{','.join(sorted(labels))}}}" if labels else ""
        if name.startswith("process_"):
            standard.append(name)
        else:
            by_heading[headings[family.type]][name] = family.documentation
    lists = "".join(
        f"## {heading}\n{definition_list(descriptions)}"
        for heading, descriptions in by_heading.items()
    )
    return f"\n{lists}Servers also export the standard {code_list(standard)}.\n\n"


def alarms() -> str:
    """List the Prometheus alerting rules."""
    (group,) = yaml.safe_load((ROOT / "packaging/monitoring/alarms.yml").read_bytes())["groups"]
    return table(
        ("alarm", "after", "meaning", "what to do"),
        [
            (
                f"`{rule['alert']}`",
                rule.get("for", "at once"),
                rule["annotations"]["description"],
                rule["annotations"]["action"],
            )
            for rule in group["rules"]
        ],
    )


def label_values() -> str:
    """List the values that the labels of the metrics can have."""
    return table(
        ("label", "values"),
        [
            ("`command`", "a command of the state machine, or `other`"),
            ("`outcome`", code_list(OUTCOME_LABELS.values())),
            ("`kind` of a request", "`read`, `write`"),
            ("`kind` of a lease", "`held`, `respected`"),
            ("`type`", "the type of a message, such as `CatchUp`"),
            ("`reason` for a message", code_list(Reason)),
            ("`reason` for a datagram", code_list(reason.value for reason in DropReason)),
        ],
    )
