"""The templates of prepared queries (`agent/consul/prepared_query/template.go`).

The strings in a template's service are filled in from the requested name: `${name.full}`, `${name.prefix}`,
`${name.suffix}`, `${agent.segment}` and `${match(N)}`, which is the N-th group of the template's regular
expression. This is the useful part of HashiCorp's interpolation language (HIL). Arithmetic, comparisons and
conditions are refused with `UnsupportedTemplate` and not with `TemplateError`, because Consul's servers
accept them.
"""

import re
from collections.abc import Callable, Iterator
from copy import replace
from typing import NamedTuple

from proconsul.domain.errors import DomainError
from proconsul.domain.golang.regexp import SEARCH_COST_MAX, RegexpError, compile_regexp
from proconsul.domain.queries.types import NAME_PREFIX_MATCH, PreparedQuery, ServiceQuery

NAME_CHARS_MAX = 1024
"""Everybody may ask for any name, and the expression checks each of its characters."""
INTERPOLATIONS_MAX = 1024
"""The limit of `$` in all strings of a template. Each may be replaced by the whole name."""
_INTERPOLATION_CHARS_MAX = 1024
"""The limit for the length of one interpolation."""
_VARIABLES = ("name.full", "name.prefix", "name.suffix", "agent.segment")
_INTERPOLATION = re.compile(
    r"""\$\{ \s* (?: (?P<variable>[A-Za-z_][\w.\-]*)
             | match \s* \( \s* (?: (?P<group>-?\d{1,9}) | "(?P<quoted>\d{1,9})" ) \s* \)
             | "(?P<literal>[^"\\$]*)"
             | (?P<number>\d{1,9}) ) \s* \}""",
    re.VERBOSE,
)
_NAME = re.compile(r"\$\{\s*([A-Za-z_][\w.\-]*)\s*(\()?")


class TemplateError(DomainError):
    """The template is invalid. Consul refuses it, too."""


class UnsupportedTemplate(DomainError):
    """Consul may accept the template, but proconsul does not."""


class _Part(NamedTuple):
    """A part of a text: a literal, the value of a variable, or a group of the expression."""

    literal: str = ""
    variable: str = ""
    group: int | None = None


def compile_template(query: PreparedQuery) -> CompiledTemplate:
    """Parses a template. Raises `TemplateError` or `UnsupportedTemplate`."""
    template = query.template
    if template.type != NAME_PREFIX_MATCH:
        raise TemplateError(f"Bad Template.Type '{template.type}'")
    strings = _parsed(query.service)
    if re.search("[\udc80-\udcff]", template.regexp):
        raise TemplateError("Bad Regexp: error parsing regexp: invalid UTF-8")
    try:
        if template.regexp:
            compile_regexp(template.regexp, captures=True)
    except RegexpError as error:
        kind = UnsupportedTemplate if error.may_be_valid else TemplateError
        raise kind(f"Bad Regexp: {error}") from error
    return CompiledTemplate(query, strings)


def _parsed(service: ServiceQuery) -> dict[str, list[_Part]]:
    """Returns the parts of each text that has a `$`."""
    found: list[tuple[str, str]] = []

    def note(path: str, text: str) -> str:
        found.append((path, text))
        return text

    _rewritten(service, note)
    strings: dict[str, list[_Part]] = {}
    interpolations = 0
    for path, text in found:
        interpolations += text.count("$")
        if interpolations > INTERPOLATIONS_MAX:
            raise UnsupportedTemplate(
                f"Service{path}: a template may have {INTERPOLATIONS_MAX} interpolations at most"
            )
        if text not in strings:
            strings[text] = list(_parts(path, text))
    return strings


class CompiledTemplate:
    """A template that can be rendered. `compile_template` makes it."""

    def __init__(self, query: PreparedQuery, strings: dict[str, list[_Part]]) -> None:
        self._query = query
        self._texts = strings

    def render(self, name: str, segment: str = "") -> PreparedQuery:
        """Returns the query for `name`.

        Raises `UnsupportedTemplate` if the name or the segment has more than `NAME_CHARS_MAX` characters,
        or if the expression takes too long.
        """
        query = self._query
        for what, value in (("Name", name), ("Segment", segment)):
            if len(value) > NAME_CHARS_MAX:
                raise UnsupportedTemplate(
                    f"{what} of {len(value)} characters: templates are for {NAME_CHARS_MAX} at most"
                )
        groups = self._groups(name)
        values = {
            "name.full": name,
            "name.prefix": query.name,
            "name.suffix": name.removeprefix(query.name),
            "agent.segment": segment,
        }
        filled = {
            text: "".join(_value(part, values, groups) for part in parts)
            for text, parts in self._texts.items()
        }
        service = _rewritten(query.service, lambda _path, text: filled[text])
        if query.template.remove_empty_tags:
            service = replace(service, tags=[tag for tag in service.tags or () if tag])
        return replace(query, service=service)

    def _groups(self, name: str) -> list[str]:
        """Returns the values of `match(N)`."""
        if not (source := self._query.template.regexp):
            return []
        regexp = compile_regexp(source, captures=True)  # not kept here, to bound the memory
        if regexp.cost(name) > SEARCH_COST_MAX:
            raise UnsupportedTemplate(
                f"Template.Regexp of the prepared query '{self._query.name}' takes too long for a name"
                f" of {len(name)} characters: write a simpler expression"
            )
        return regexp.groups(name) or []


def _value(part: _Part, values: dict[str, str], groups: list[str]) -> str:
    if part.variable:
        return values[part.variable]
    if part.group is not None:
        return groups[part.group] if 0 <= part.group < len(groups) else ""
    return part.literal


def _parts(path: str, text: str) -> Iterator[_Part]:
    at = 0
    while (dollar := text.find("$", at)) >= 0:
        if dollar > at:
            yield _Part(text[at:dollar])
        if text.startswith("$${", dollar):
            yield _Part("${")
            at = dollar + 3
        elif text.startswith("${", dollar):
            found = _INTERPOLATION.match(text, dollar, dollar + _INTERPOLATION_CHARS_MAX)
            if found is None:
                raise _refused(path, text, dollar)
            yield _part(path, text, found)
            at = found.end()
        else:
            yield _Part("$")
            at = dollar + 1
    if at < len(text):
        yield _Part(text[at:])


def _part(path: str, text: str, found: re.Match[str]) -> _Part:
    if (variable := found["variable"]) is not None:
        if variable in _VARIABLES:
            return _Part(variable=variable)
        if variable in {"true", "false"}:
            return _Part("1" if variable == "true" else "0")
        raise TemplateError(
            f"Bad evaluation for '{text}' in Service{path}: unknown variable accessed: {variable}"
            f" in:\n\n{text}"
        )
    if (group := found["group"] or found["quoted"]) is not None:
        return _Part(group=int(group))
    return _Part(found["literal"] if found["literal"] is not None else str(int(found["number"])))


def _refused(path: str, text: str, at: int) -> DomainError:
    name = _NAME.match(text, at, at + _INTERPOLATION_CHARS_MAX)
    if "}" not in text[at:]:
        return TemplateError(f"Bad format '{text}' in Service{path}: expected \"}}\" but found end")
    if name is not None and name[2] and name[1] != "match":
        return TemplateError(
            f"Bad evaluation for '{text}' in Service{path}: unknown function called: {name[1]}"
            f" in:\n\n{text}"
        )
    return UnsupportedTemplate(
        f"'{text}' in Service{path} has more than a variable or match(N) in braces, which is"
        " not supported here: use Template.Regexp to split the name"
    )


def _rewritten(service: ServiceQuery, change: Callable[[str, str], str]) -> ServiceQuery:
    """Returns the service after applying `change(path, text)` to all its strings that have a `$`."""

    def single(path: str, text: str) -> str:
        return change(path, text) if "$" in text else text

    def items(path: str, strings: list[str] | None) -> list[str] | None:
        return strings and [
            change(f"{path}[{n}]", text) if "$" in text else text for n, text in enumerate(strings)
        ]

    def pairs(path: str, strings: dict[str, str] | None) -> dict[str, str] | None:
        return strings and {
            key: change(f"{path}[{key}]", text) if "$" in text else text
            for key, text in strings.items()
        }

    failover = service.failover
    datacenters = items(".Failover.Datacenters", failover.datacenters)
    targets = failover.targets and [
        replace(
            target,
            datacenter=single(f".Failover.Targets[{n}].Datacenter", target.datacenter),
            peer=target.peer and single(f".Failover.Targets[{n}].Peer", target.peer),
        )
        for n, target in enumerate(failover.targets)
    ]
    return replace(
        service,
        service=single(".Service", service.service),
        failover=replace(failover, datacenters=datacenters, targets=targets),
        ignore_check_ids=items(".IgnoreCheckIDs", service.ignore_check_ids),
        near=single(".Near", service.near),
        peer=service.peer and single(".Peer", service.peer),
        tags=items(".Tags", service.tags),
        node_meta=pairs(".NodeMeta", service.node_meta),
        service_meta=pairs(".ServiceMeta", service.service_meta),
    )
