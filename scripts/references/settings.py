"""The agent's settings, from their declarations and docstrings in `proconsul.settings`."""

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator, Mapping
from functools import cache
from itertools import pairwise
from typing import Any, NamedTuple

from proconsul.config import tls, unused
from proconsul.config.agent_flags import _KEYS as FLAGS
from proconsul.config.schema import (
    CHECK,
    ROOT,
    SERVICE,
    SETTINGS,
    TLS_PORTS,
    ListOf,
    MapOf,
    ValueKind,
)
from proconsul.settings.declare import Declaration
from proconsul.util.goduration import format_duration
from scripts.references import markdown as md

TOPICS = "config/reference/topics.toml"
_PORTS = ("the server port and connections to it", "HTTPS", "`ports.grpc_tls`")


class Setting(NamedTuple):
    """A setting with an effect. `default` and `meaning` are Markdown."""

    topic: str
    key: str
    meaning: str
    default: str
    reloadable: bool


def _leaves(section: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    for name, spec in section.items():
        if isinstance(spec, ValueKind):
            yield prefix + name, spec.value
        elif isinstance(spec, MapOf):
            yield from _leaves(spec.section, f"{prefix}{name}.NAME.")
        elif not isinstance(spec, ListOf):
            yield from _leaves(spec, f"{prefix}{name}.")
        elif spec.section in (SERVICE, CHECK):
            yield prefix + name, "list of blocks"
        else:
            yield from _leaves(spec.section, f"{prefix}{name}[].")


TYPES = dict(_leaves(ROOT))
"""The type of every setting, by its dotted key."""


def aliases() -> dict[str, str]:
    """Returns the present name of each older one."""
    return {old: key for key, field in SETTINGS.items() for old in field.keys[1:]}


@cache
def _comments(group: type) -> dict[str, tuple[str, str]]:
    """Returns the topic and the docstring of each field that has a docstring."""
    source = textwrap.dedent(inspect.getsource(group))
    found = {}
    for field, after in pairwise(ast.parse(source).body[0].body):
        if isinstance(field, ast.AnnAssign) and isinstance(after, ast.Expr):
            above = "\n".join(source.splitlines()[: field.lineno])
            topic = ["Other settings", *re.findall(r"# Topic: (.*)", above)][-1]
            found[field.target.id] = topic, " ".join(after.value.value.split())
    return found


def describe(field: Declaration) -> Setting:
    """Raises `DescriptionError` if the field has no docstring."""
    key = field.keys[0]
    comments = _comments(field.group)
    if field.name not in comments:
        raise md.DescriptionError(f"In {field.group.__module__}: describe {key} in a docstring")
    topic, docstring = comments[field.name]
    meaning, _, default = docstring.removesuffix(".").partition(". Default: ")
    topic = key.partition(".")[0] if "." in key else topic
    return Setting(topic, key, meaning, default or _default(field), field.reloadable)


def _default(field: Declaration) -> str:
    if field.is_duration and field.type is float:
        return md.literal(re.sub(r"(?<=h)0m0s$|(?<=m)0s$", "", format_duration(field.default)))
    return md.literal(field.default)


def settings() -> list[Setting]:
    """Returns the settings in the order of their declarations. Raises `DescriptionError`."""
    found = [describe(field) for field in SETTINGS.values()]
    names = sorted(key.rpartition(".")[2] for key in SETTINGS if key.startswith("tls.defaults."))
    for port, use in zip(TLS_PORTS, _PORTS, strict=True):
        meaning = f"Overrides the default for {use}"
        keys = [key for name in names if (key := f"tls.{port}.{name}") not in ignored()]
        found += [Setting("tls", key, meaning, "as in `defaults`", True) for key in keys]
    return found


def ignored() -> dict[str, str]:
    """Returns the keys that are accepted without a warning, with the reason. `*` is any port."""
    outgoing = [f"tls.{port}.{name}" for port in TLS_PORTS[1:] for name in tls.OUTGOING]
    reasons = {key.replace(".defaults.", ".*."): why for key, (_, why) in unused.IGNORED.items()}
    return reasons | dict.fromkeys(outgoing, "It applies only between agents")


def _row(setting: Setting) -> list[str]:
    key = setting.key
    renamed = aliases()
    flags = [f"flag `-{flag}`" for flag, target, _ in FLAGS if renamed.get(target, target) == key]
    reload = "reloadable" if setting.reloadable else ""
    type_name = TYPES[key].replace("float64", "number")
    return [md.name_cell([key], type_name, setting.default, reload, *flags), setting.meaning]


def _reasons(title: str, reasons: Mapping[str, str]) -> str:
    rows = ((md.code(key), why[0].upper() + why[1:]) for key, why in sorted(reasons.items()))
    return md.table(("Setting", title), rows)


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    described = settings()
    for topic in dict.fromkeys([*md.read(TOPICS), *(setting.topic for setting in described)]):
        yield f"## {md.code(topic) if topic in ROOT else topic}"
        yield md.read(TOPICS).get(topic, "")
        rows = (_row(setting) for setting in described if setting.topic == topic)
        yield md.table(("Setting", "Meaning"), rows)
    yield "## Older names"
    yield "They still work. If both names are set, the present one counts, but lists are joined."
    yield _reasons("Present name", {old: md.code(new) for old, new in aliases().items()})
    yield "## Refused settings"
    yield "An agent does not start with these, because they promise something that it does not do."
    yield _reasons("Remedy", {key: why for key, (_, why) in unused.UNSUPPORTED.items()})
    yield "## Settings without effect"
    yield "An agent starts with these, and names them in one warning."
    yield _reasons("Consequence", {key: why for key, (_, why) in unused.WITHOUT_EFFECT.items()})
    yield "These have no effect either, and are not part of that warning."
    yield _reasons("Reason", ignored())
