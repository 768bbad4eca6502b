"""The metrics. The code has no table of them, so they are compared with its strings."""

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from itertools import groupby, product
from typing import NamedTuple

from proconsul.telemetry.metrics import _PROMETHEUS_FORBIDDEN
from scripts.references import markdown as md

FILE = "telemetry/reference/metrics.toml"
_WITHOUT_METRICS = (
    "mesh/envoy_process/settings.py",
    "cli/agent/debug.py",
    "telemetry/log_outputs.py",
)
"""Their strings that begin with `consul.` are tags of Envoy and names of files."""


class Metric(NamedTuple):
    """`name` has the prefix, and `<part>` where it varies. `type` is Prometheus's."""

    topic: str
    name: str
    type: str
    unit: str
    meaning: str
    labels: list[str]

    @property
    def prometheus_name(self) -> str:
        return re.sub("[^<>]+", lambda part: _PROMETHEUS_FORBIDDEN.sub("_", part[0]), self.name)


def as_glob(name: str) -> str:
    return re.sub(r"<\w+>", "*", name)


def metrics() -> Iterator[Metric]:
    """Yields the described metrics, with their braces expanded."""
    for topic, descriptions in md.read(FILE).items():
        for names, description in descriptions.items():
            if names != "_":
                type_, unit, meaning, *labels = description
                for parts in product(*(part.split(",") for part in re.split("[{}]", names))):
                    yield Metric(topic, f"consul.{''.join(parts)}", type_, unit, meaning, labels)


def _names_in_code() -> set[str]:
    """Returns globs. Some are only the beginnings of names."""
    paths = set(md.SOURCE.rglob("*.py")) - {md.SOURCE / name for name in _WITHOUT_METRICS}
    source = "\n".join(path.read_text(encoding="utf-8") for path in paths)
    names = re.findall(r'"(consul\.[\w.-]+(?:\{[^"]*?\}[\w.-]*)*)"', source)
    return {re.sub(r"\{.*?\}(?=\.|$)", "*", name) for name in names}


def _require_described(described: set[str]) -> None:
    in_code = _names_in_code()
    pairs = [
        (name, glob)
        for name, glob in product(in_code, described)
        if fnmatchcase(name, glob) or fnmatchcase(f"{glob}.", f"{name}.*")
    ]
    md.require_described(
        in_code - {name for name, _ in pairs}, described - {glob for _, glob in pairs}, FILE
    )


def render() -> Iterator[str]:
    """Yields the blocks of the page. Raises `DescriptionError`."""
    _require_described({as_glob(metric.name) for metric in metrics()})
    for topic, of_topic in groupby(metrics(), key=lambda metric: metric.topic):
        yield f"## {topic}"
        yield md.read(FILE)[topic].get("_", "")
        head = ("Name, and name in Prometheus", "Type, unit and meaning")
        yield md.table(head, map(_row, of_topic))


def _row(metric: Metric) -> tuple[str, ...]:
    names = md.code(metric.name, metric.prometheus_name, separator="<br>")
    labels = f" · labels {md.code(*metric.labels)}" if metric.labels else ""
    return names, f"**{metric.type}** · {metric.unit}{labels}<br>{metric.meaning}"
