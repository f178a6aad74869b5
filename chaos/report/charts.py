"""The charts of the page, drawn by Plotly.

Plotly interprets some HTML tags in labels and tooltips, so all text from a history is escaped.
`page.css` overrides the colours of text and grid to follow the reader's light or dark scheme.
"""

from __future__ import annotations

import html

from plotly import graph_objects, subplots
from plotly.offline import get_plotlyjs

from chaos.history import SECOND, History, Outcome
from chaos.report.markup import seconds
from chaos.report.series import Series
from chaos.report.spans import CATEGORIES, Span, category_of, lanes, levels, spans
from chaos.report.windows import Summary

OUTCOME_COLOURS: dict[Outcome, str] = {
    "ok": "#3f7fd0",
    "refused": "#a9bfd9",
    "unknown": "#c92f6c",
    "never-sent": "#e39a2d",
}
LANE, MARGINS = 28, 90
"""Pixels per lane of faults, and for the legend and the time axis together."""
PLOTS = {
    "operations per second": 170,
    "unknown or never sent, per second": 80,
    "latency of accepted operations": 170,
}
"""Title → height in pixels of the plots below the faults."""
BAR = 0.9
"""Share of a lane's height that its bars fill."""
LONGEST_DETAIL = 200
"""Maximum characters of a fault's details in a tooltip."""
DURATIONS = (1e-4, 3e-4, 1e-3, 3e-3, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 120.0)
LOG_SECONDS = {
    "type": "log",
    "tickvals": DURATIONS,
    "ticktext": [seconds(value) for value in DURATIONS],
    "hoverformat": ".3~s",
    "ticksuffix": "s",
}
"""A logarithmic axis of durations."""


def script() -> str:
    """Return the JavaScript that a page must run before its charts."""
    return str(get_plotlyjs())


def timeline(history: History, series: Series) -> str:
    """Render faults, throughput and latency over one zoomable time axis."""
    found = spans(history)
    names = lanes(history, found)
    heights = [LANE * len(names), *PLOTS.values()]
    figure = subplots.make_subplots(
        rows=len(heights),
        shared_xaxes=True,
        row_heights=heights,
        vertical_spacing=0.06,
        subplot_titles=("faults", *PLOTS),
    )
    _add_faults(figure, series, found, names)
    _add_rates(figure, series)
    _add_latencies(figure, series)
    figure.update_annotations(x=0, xanchor="left", font_size=13)
    figure.update_xaxes(range=(0, series.seconds), ticksuffix=" s", hoverformat=".2f")
    figure.update_layout(barmode="overlay", hovermode="x", uniformtext_minsize=11)
    figure.update_layout(
        uniformtext_mode="hide", legend={"orientation": "h", "y": -0.06, "traceorder": "normal"}
    )
    return _render(figure, "timeline", sum(heights) + 2 * MARGINS)


def _add_faults(
    figure: graph_objects.Figure, series: Series, found: list[Span], names: list[str]
) -> None:
    """Draw each span as a bar in its lane. Overlapping spans share the lane's height."""
    placed = levels(found)
    for name, category in CATEGORIES.items():
        shown = [span for span in found if span.category == name]
        if not shown:
            continue
        bars = graph_objects.Bar(
            name=category.label,
            marker_color=category.colour,
            orientation="h",
            base=[(span.begin - series.begin) / SECOND for span in shown],
            x=[_length(span, series) for span in shown],
            y=[names.index(span.lane) for span in shown],
            width=[BAR / placed[span].count for span in shown],
            offset=[BAR * (placed[span].number / placed[span].count - 0.5) for span in shown],
            text=[_text(span.name) for span in shown],
            textposition="inside",
            textangle=0,
            insidetextanchor="start",
            hovertext=[_tooltip(span) for span in shown],
            hoverinfo="text",
        )
        figure.add_trace(bars, row=1, col=1)
    figure.update_yaxes(
        tickvals=list(range(len(names))),
        ticktext=[_text(name) for name in names],
        range=(len(names) - 0.5, -0.5),
        row=1,
    )


def _length(span: Span, series: Series) -> float:
    """Return a bar's length in seconds: at least a pixel, so that an instant is visible."""
    end = series.begin + series.size * series.width if span.end is None else span.end
    return max((end - span.begin) / SECOND, series.seconds / 1000)


def _tooltip(span: Span) -> str:
    length = "not ended" if span.end is None else seconds((span.end - span.begin) / SECOND)
    detail = f" ({span.detail[:LONGEST_DETAIL]})" if span.detail else ""
    return _text(f"{span.lane}: {span.name}, {length}{detail}")


def _add_rates(figure: graph_objects.Figure, series: Series) -> None:
    """Stack the answered operations in one plot, and the far fewer unanswered in another."""
    for outcome, colour in OUTCOME_COLOURS.items():
        rates = [series.rate(outcome, bucket) for bucket in range(series.size)]
        area = graph_objects.Scatter(
            name="accepted" if outcome == "ok" else outcome,
            x=series.centres,
            y=rates,
            stackgroup="rates",
            line={"shape": "hvh", "width": 0, "color": colour},
            fillcolor=colour,
            hovertemplate="%{y:,.1f}/s",
        )
        figure.add_trace(area, row=2 if outcome in ("ok", "refused") else 3, col=1)
    for row in (2, 3):
        figure.update_yaxes(rangemode="nonnegative", row=row)


def _add_latencies(figure: graph_objects.Figure, series: Series) -> None:
    for name, colour, values in (
        ("longest", "#9aa1ab", series.longest),
        ("99th percentile", "#d0762a", series.high),
        ("median", "#3f7fd0", series.median),
    ):
        # Markers show a bucket between two empty ones.
        line = graph_objects.Scatter(
            name=name,
            x=series.centres,
            y=values,
            mode="lines+markers",
            marker_size=2,
            line={"color": colour, "width": 1.5},
        )
        figure.add_trace(line, row=4, col=1)
    figure.update_yaxes(LOG_SECONDS, row=4)


def recovery_times(by_kind: list[Summary]) -> str:
    """Render one dot per fault: the time until the next accepted write, by kind of fault."""
    recovered = [(item.kind, time) for item in by_kind for time in item.times]
    dots = graph_objects.Scatter(
        x=[time for _, time in recovered],
        y=[_text(kind) for kind, _ in recovered],
        mode="markers",
        marker={
            "color": [CATEGORIES[category_of(kind)].colour for kind, _ in recovered],
            "size": 9,
            "opacity": 0.6,
        },
        hoverinfo="x+y",
    )
    figure = graph_objects.Figure(dots)
    figure.update_xaxes(LOG_SECONDS)
    figure.update_yaxes(type="category", autorange="reversed")
    return _render(figure, "recovery-times", LANE * len(by_kind) + MARGINS)


def _text(words: str) -> str:
    """Escape a label. Plotly would show an escaped quotation mark literally."""
    return html.escape(words, quote=False)


def _render(figure: graph_objects.Figure, identity: str, height: int) -> str:
    figure.update_yaxes(fixedrange=True, automargin=True)
    figure.update_layout(
        template="none",
        height=height,
        margin={"l": 70, "r": 16, "t": 36, "b": 36},
        paper_bgcolor="rgba(0,0,0,0)",
        plot_bgcolor="rgba(0,0,0,0)",
    )
    buttons = [["zoom2d", "pan2d", "zoomIn2d", "zoomOut2d", "resetScale2d"]]
    options = {"displaylogo": False, "modeBarButtons": buttons}
    return str(figure.to_html(options, include_plotlyjs=False, full_html=False, div_id=identity))
