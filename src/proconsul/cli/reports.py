"""Arguments and formats that the reports about the mesh and the federation have in common."""

import textwrap
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from proconsul.cli.command import columnize
from proconsul.config.goflags import Parsed
from proconsul.util.command_errors import UsageError, error_prefix
from proconsul.util.listing import some_names
from proconsul.util.printable import printable
lazy from proconsul.domain.diagnosis.findings import FindingRow
lazy from proconsul.domain.federation.removal import Exposure

LINE_CHARS = 100


def decode_report[T](document: object, kind: type[T]) -> T:
    """Returns parsed JSON as the struct from which the agent made it. Raises `CommandError`.

    For -format json, print the document itself, which also has the fields of a newer agent.
    """
    problem = "the agent's report cannot be read, so use the agent's version of proconsul"
    with error_prefix(problem, msgspec.ValidationError):
        return msgspec.convert(document, kind)


def only_argument(parsed: Parsed, what: str) -> str:
    """Returns the only argument. Raises `UsageError`."""
    if len(parsed.args) != 1:
        raise UsageError(f"Name exactly one {what}")
    return parsed.args[0]


def what_to_do(remedy: str, indent: str = "  ") -> str:
    """Returns a remedy for a terminal, with each of its alternatives on a line of its own."""
    return f"{indent}what to do: {printable(remedy)}".replace(". If ", f".\n{indent}  If ")


def table(head: list[str], rows: Iterable[list[str]]) -> Iterator[str]:
    """Yields the table, or nothing if it has no rows."""
    if cells := [[printable(cell) or "-" for cell in row] for row in rows]:
        yield columnize([head, *cells])


def findings(rows: Iterable[FindingRow]) -> Iterator[str]:
    """Yields a paragraph for each reason and remedy, with all datacenters that it concerns."""
    datacenters: dict[tuple[str, str], list[str]] = {}
    for row in rows:
        datacenters.setdefault((row.reason, row.advice), []).append(row.datacenter)
    for (reason, remedy), names in datacenters.items():
        lines = f"{some_names(names)}: {reason}", f"  what to do: {remedy}"
        yield "\n".join(
            textwrap.fill(printable(line), LINE_CHARS, subsequent_indent="  ") for line in lines
        )


def numbered(exposures: Iterable[Exposure]) -> Iterator[str]:
    """Yields a numbered paragraph for each exposure, and a line for each of its commands."""
    for number, exposure in enumerate(exposures, 1):
        yield textwrap.fill(
            f"{number}. {exposure.description}", LINE_CHARS, subsequent_indent="   "
        )
        yield from (f"     $ {command}" for command in exposure.commands)


def topology_lines(
    relays: Sequence[str], spokes: Sequence[str], branches: Sequence[str] = ()
) -> Iterator[str]:
    """Yields a line that names the relays, spokes and branches, if there are any."""
    if relays:
        full = [name for name in spokes if name not in branches]
        line = f"Relays: {', '.join(relays)}; spokes: {some_names(full) or 'none'}"
        yield printable(f"{line}; branches: {some_names(branches)}" if branches else line)
