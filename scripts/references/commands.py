"""The commands, with the texts of their own help."""

import html
import re
import textwrap
from collections.abc import Iterable, Iterator
from itertools import groupby

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, NAMESPACED_FLAGS
from proconsul.cli.groups import GROUPS
from proconsul.cli.main import COMMANDS, load_command, summary
from proconsul.cli.tasks import TASKS
from proconsul.cli.unsupported import _REASONS as UNSUPPORTED
from proconsul.config.goflags import Flag
from proconsul.util.goduration import format_duration
from scripts.references import markdown as md


def _escaped(prose: str) -> str:
    """Escapes plain text, except for its spans of code."""
    parts = re.split(r"(`[^`]*`)", " ".join(prose.split()))
    parts[::2] = [re.sub(r"[*\[\\]", r"\\\g<0>", html.escape(part, False)) for part in parts[::2]]
    return "".join(parts)


def _flags(flags: Iterable[Flag]) -> str:
    rows = []
    for flag in sorted(flags, key=lambda flag: flag.name):
        if not flag.usage:
            raise md.DescriptionError(f"Give the flag -{flag.name} a usage text")
        name = f"-{flag.name}=<{flag.value_name}>" if flag.value_name else f"-{flag.name}"
        default = flag.default or ""
        if default and flag.value_name == "duration":
            default = format_duration(default)
        rows.append((md.code(name), md.literal(default), _escaped(flag.usage)))
    return md.table(("Flag", "Default", "Meaning"), rows)


def _usage(usage: str) -> Iterator[str]:
    """Yields paragraphs. Usage lines, examples and other indented text keep their layout."""
    for paragraph in usage.strip().split("\n\n"):
        if re.search(r"(?m)^Usage: |^   |^ *[$*-] |\S   ", paragraph):
            yield md.fenced("text", textwrap.dedent(paragraph))
        else:
            yield _escaped(paragraph)


def _command(name: str) -> Iterator[str]:
    command = load_command(name)
    description = command.description.strip("\n")
    yield from _usage(f"{command.usage_lines(name)}\n\n{description}")
    yield _flags(flag for flag in command.flags if flag not in (*NAMESPACED_FLAGS, JSON_FLAG))
    shared = [flag for flag in (*NAMESPACED_FLAGS, JSON_FLAG) if flag in command.flags]
    names = [f"`-{flag.name}`" for flag in shared]
    if tuple(shared[: len(CLIENT_FLAGS)]) == CLIENT_FLAGS:
        names[: len(CLIENT_FLAGS)] = ["those of the connection"]
    if names:
        yield f"[Common flags](#common-flags): {', '.join(names)}."


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    by_word = groupby(sorted(COMMANDS), key=lambda name: name.split()[0])
    groups = {word: list(names) for word, names in by_word}
    for title, entries in TASKS.items():
        yield _index(entries, title)
    yield "## Common flags"
    yield (
        "A flag that takes one value refuses a second, different one. Only for the flags that Consul has,"
        " such as `-token`, the last value wins."
    )
    yield "These flags set up the connection to the agent:"
    yield _flags(CLIENT_FLAGS)
    yield "These choose the servers that answer:"
    yield _flags(flag for flag in NAMESPACED_FLAGS if flag not in CLIENT_FLAGS)
    yield "Every command that Consul lacks has this flag, and also accepts its flags after its arguments:"
    yield _flags([JSON_FLAG])
    for word, names in groups.items():
        yield f"## {word}"
        yield _index(names) if word in GROUPS else ""
        for name in names:
            yield f"### {name}" if name != word else ""
            yield from _command(name)
    yield "## Unsupported commands"
    yield md.table(
        ("Command", "Reason"), ((md.code(name), why) for name, why in UNSUPPORTED.items())
    )


def _index(names: Iterable[str], title: str = "Command") -> str:
    rows = ((f"[`{name}`]({md.anchor(name)})", summary(name)) for name in names)
    return md.table((title, "Purpose"), rows)
