"""Plots benchmark results with matplotlib: throughput against latency, and latency over time."""

import math
from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator

from multipaxos.instruments.bench.measurement import Measurement

FORMATS = ("svg", "png")
COLUMNS = 3
CURVES = {"longest": "#999999", "p99": "#d55e00", "p50": "#0072b2"}
"""The latency curves and their colours, in drawing order."""
RATE_COLOUR = "#cce5dd"
KILL_COLOUR = "#cc0000"


def write_plots(directory: Path, measurements: Sequence[Measurement]) -> list[Path]:
    """Write each plot in each format to *directory*; return the files."""
    without_failover = [measurement for measurement in measurements if measurement.failover is None]
    figures = {}
    if without_failover:
        figures["throughput"] = throughput_figure(without_failover)
        figures["over-time"] = over_time_figure(without_failover)
    failovers = [measurement for measurement in measurements if measurement.failover is not None]
    if failovers:
        figures["failover"] = over_time_figure(failovers, columns=1)
    written = []
    for name, figure in figures.items():
        for file_format in FORMATS:
            path = directory / f"{name}.{file_format}"
            # Omitting the date makes the file reproducible.
            metadata = {"Date": None} if file_format == "svg" else None
            figure.savefig(path, metadata=metadata, dpi=120)
            written.append(path)
            # Reuse the first format's layout for the next.
            figure.set_layout_engine(None)
    return written


def throughput_figure(measurements: Sequence[Measurement]) -> Figure:
    """Plot throughput against latency: a line per cluster and workload, a dot per client count."""
    figure = Figure(figsize=(10, 6), layout="constrained")
    axes = figure.add_subplot()
    for index, (title, line) in enumerate(_group_into_series(measurements).items()):
        colour = f"C{index}"
        rates = [measurement.requests_per_second for measurement in line]
        p50 = [_ms(measurement.latency.p50) for measurement in line]
        p99 = [_ms(measurement.latency.p99) for measurement in line]
        axes.plot(rates, p50, "o-", color=colour, label=f"{title}: p50")
        axes.plot(rates, p99, "^--", color=colour, alpha=0.6, label=f"{title}: p99")
        for measurement, rate, latency in zip(line, rates, p50, strict=True):
            axes.annotate(
                f"{measurement.load.clients}",
                (rate, latency),
                textcoords="offset points",
                xytext=(4, 5),
                fontsize=8,
            )
    axes.set(xscale="log", yscale="log", xlabel="requests/s", ylabel="latency in ms")
    axes.set_title("Throughput against latency; the numbers are clients")
    axes.grid(visible=True, which="both", alpha=0.25)
    _write_plain_numbers(axes.xaxis, axes.yaxis)
    figure.legend(fontsize=8, loc="outside right upper")
    return figure


def over_time_figure(measurements: Sequence[Measurement], *, columns: int = COLUMNS) -> Figure:
    """Plot latency over time, one plot for each load, with the failover if there was one."""
    columns = min(columns, len(measurements))
    rows = math.ceil(len(measurements) / columns)
    width = 10.0 if columns == 1 else 5.0 * columns
    row_height = 4.5 if columns == 1 else 3.0
    figure = Figure(figsize=(width, row_height * rows), layout="constrained")
    for index, measurement in enumerate(measurements):
        _plot_over_time(figure.add_subplot(rows, columns, index + 1), measurement)
    return figure


def _plot_over_time(axes: Axes, measurement: Measurement) -> None:
    seconds = [time_slice.second for time_slice in measurement.slices]
    rates = axes.twinx()
    rates.fill_between(
        seconds,
        [time_slice.requests_per_second for time_slice in measurement.slices],
        color=RATE_COLOUR,
        step="post",
        label="requests/s",
    )
    rates.set_ylabel("requests/s", fontsize=8)
    rates.set_ylim(bottom=0)
    # Draw the latencies in front of the rates.
    axes.set_zorder(rates.get_zorder() + 1)
    axes.patch.set_visible(False)
    for name, colour in CURVES.items():
        latencies = [_ms(getattr(time_slice.latency, name)) for time_slice in measurement.slices]
        label = "max" if name == "longest" else name
        axes.plot(seconds, latencies, ".-", color=colour, linewidth=1, markersize=3, label=label)
    if measurement.failover is not None:
        gap_start = measurement.failover.gap_began_seconds
        gap = measurement.failover.gap_seconds
        axes.axvline(
            measurement.failover.killed_seconds,
            color=KILL_COLOUR,
            label=f"{measurement.failover.killed} is killed",
        )
        axes.axvspan(
            gap_start,
            gap_start + gap,
            color=KILL_COLOUR,
            alpha=0.12,
            label=f"{gap:.2f} s without an acknowledged write",
        )
    axes.set(yscale="log", xlabel="seconds", ylabel="latency in ms")
    servers = "" if measurement.servers is None else f"{measurement.servers} servers, "
    axes.set_title(f"{servers}{measurement.load.title}", fontsize=9)
    _write_plain_numbers(axes.yaxis)
    axes.legend(fontsize=7, loc="best")


def _write_plain_numbers(*logarithmic: Axis) -> None:
    """Label the axes 1, 2, 5, 10, 20: results rarely span many powers of ten."""
    for axis in logarithmic:
        axis.set_minor_locator(LogLocator(subs=(2.0, 5.0)))
        axis.set_major_formatter("{x:,g}")
        axis.set_minor_formatter("{x:,g}")
        axis.set_tick_params(which="both", labelsize=8)


def _group_into_series(measurements: Sequence[Measurement]) -> dict[str, list[Measurement]]:
    """Group the measurements into lines by title, each sorted by number of clients."""
    lines: dict[str, list[Measurement]] = {}
    for measurement in sorted(measurements, key=lambda measurement: measurement.load.clients):
        servers = "" if measurement.servers is None else f"{measurement.servers} servers, "
        load = measurement.load
        title = f"{servers}{load.reads:.0%} reads, {load.pipeline} at a time"
        lines.setdefault(title, []).append(measurement)
    return lines


def _ms(seconds: float | None) -> float:
    return float("nan") if seconds is None else seconds * 1e3
