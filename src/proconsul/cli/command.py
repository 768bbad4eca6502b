"""The `command` decorator, and the flags, input and output that commands share.

Every command loads this module. It imports neither `dataclasses` nor `msgspec`, which take longer to load
than most commands take to run.
"""

import os
import sys
import textwrap
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import NamedTuple, TextIO
lazy import json

from proconsul.cli.short_commands import load_http_client
from proconsul.config.consul_flags import consul_flags
from proconsul.config.goflags import Flag, Parsed, bool_flag, parse, string_flag
from proconsul.runtime import text_file
from proconsul.util.command_errors import CommandError, UsageError, error_prefix, file_errors
from proconsul.util.printable import escape_controls
lazy from proconsul.cli.connection import settings_from
lazy from proconsul.cli.tokens import with_guarded_token, with_root_token, with_saved_token
lazy from proconsul.client import Client
lazy from proconsul.util.defaults import RECOVERY_TOKEN_FILE

_gives_json: ContextVar[bool] = ContextVar("gives_json", default=False)
"""True while standard output is reserved for the JSON document of a command with `JSON_FLAG`."""


def text_stream() -> TextIO:
    """Returns the stream for text that people read: standard output, unless that is reserved for JSON."""
    return sys.stderr if _gives_json.get() else sys.stdout


def out(text: str = "") -> None:
    """Prints a line on `text_stream`. Control characters are escaped, since servers choose much of it."""
    stream = text_stream()
    stream.write(escape_controls(text + "\n"))
    stream.flush()


def out_result(parsed: Parsed, document: object, text: str = "") -> None:
    """Prints the result of a command with `JSON_FLAG`: the document if JSON is wanted, or else the text."""
    if wants_json(parsed):
        sys.stdout.write(json.dumps(document, indent=4) + "\n")
        sys.stdout.flush()
    elif text:
        out(text)


def out_bytes(data: bytes) -> None:
    """Prints a line of raw bytes on standard output. Only a terminal gets control characters escaped."""
    if sys.stdout.isatty():
        out(data.decode(errors="backslashreplace"))
        return
    sys.stdout.flush()
    sys.stdout.buffer.write(data + b"\n")
    sys.stdout.buffer.flush()


def err(text: str = "") -> None:
    """Prints a line on standard error, with control characters escaped."""
    sys.stderr.write(escape_controls(text + "\n"))


def confirms(question: str) -> bool:
    """Asks a question, and returns True for a yes. Returns False without asking if there is no terminal."""
    if not sys.stdin.isatty():
        return False
    out(f"{question} [y/N]")
    return sys.stdin.readline().strip().lower() in ("y", "yes")


class Command(NamedTuple):
    """A command with flags. `run` receives them parsed and returns the exit status, or None for 0."""

    description: str
    run: Callable[[Parsed], int | None]
    flags: Sequence[Flag]
    usage: str = "[options]"
    """What follows the command's name, with one line for each form."""
    failed: int = 1
    """The exit status after an error."""

    def execute(self, args: Sequence[str], name: str = "") -> int:
        """Parses the arguments, and returns the exit status. Raises `FlagError`, `CommandError`.

        The command's `name` selects the flags that may be repeated as in Consul.
        """
        last_wins = consul_flags(name, calls_agent=CLIENT_FLAGS[0] in self.flags)
        parsed = parse(self.flags, args, anywhere=JSON_FLAG in self.flags, last_wins=last_wins)
        if JSON_FLAG not in self.flags:
            return self.run(parsed) or 0
        if parsed["format"] not in {"pretty", "json"}:
            raise UsageError(f'Unknown format "{parsed["format"]}": use pretty or json')
        previous = _gives_json.set(wants_json(parsed))
        try:
            return self.run(parsed) or 0
        finally:
            _gives_json.reset(previous)

    def help(self, name: str) -> str:
        """Returns the text that -h prints."""
        has_api = any(f in API_FLAGS for f in self.flags)
        api = [f for f in self.flags if has_api and f.name in _HTTP_NAMES]
        own = [f for f in self.flags if f not in api]
        parts = [self.usage_lines(name), self.description.strip("\n")]
        for title, flags in (("HTTP API Options", api), ("Command Options", own)):
            if flags:
                parts.append(title)
                parts.extend(_flag_help(f) for f in sorted(flags, key=lambda f: f.name))
        return "\n\n".join(parts)

    def usage_lines(self, name: str) -> str:
        """Returns the lines that come before the help, and before the error of a wrong command line."""
        forms = self.usage.split("\n")
        return "\n".join(f"Usage: proconsul {name} {form}".rstrip() for form in forms)


def command(
    *flags: Flag, usage: str = "[options]", failed: int = 1
) -> Callable[[Callable[[Parsed], int | None]], Command]:
    """Turns a function into a `Command`. The function's docstring becomes the help.

    Paragraphs that begin with `$` are examples. The help indents them, and tests run them.
    """

    def declare(run: Callable[[Parsed], int | None]) -> Command:
        first, _, rest = (run.__doc__ or "").partition("\n")
        paragraphs = f"{first}\n{textwrap.dedent(rest)}".split("\n\n")
        indented = (textwrap.indent(p, " " * (6 if p.startswith("$") else 2)) for p in paragraphs)
        return Command("\n\n".join(indented), run, flags, usage, failed)

    return declare


def _flag_help(flag: Flag) -> str:
    value = f"=<{flag.value_name}>" if flag.value_name else ""
    usage = textwrap.fill(flag.usage, 67, break_long_words=False, break_on_hyphens=False)
    return f"  -{flag.name}{value}\n{textwrap.indent(usage, ' ' * 5)}"


CLIENT_FLAGS: tuple[Flag, ...] = (
    Flag(
        "http-addr",
        "The address and port of the agent's HTTP API, or unix:// and the path of its socket. Also"
        " set by the PROCONSUL_HTTP_ADDR or CONSUL_HTTP_ADDR environment variable. The default is"
        " http://127.0.0.1:8500; https:// or CONSUL_HTTP_SSL=true turns on TLS.",
        value_name="address",
    ),
    string_flag("token", "ACL token of the request. Also set by CONSUL_HTTP_TOKEN."),
    string_flag(
        "token-file", "File with the ACL token, or - for standard input. Also set by CONSUL_HTTP_TOKEN_FILE."
    ),
    string_flag("ca-file", "File of the CA that signed the agent. Also set by CONSUL_CACERT."),
    string_flag("ca-path", "Directory of CA certificates. Also set by CONSUL_CAPATH."),
    string_flag("client-cert", "Client certificate for TLS. Also set by CONSUL_CLIENT_CERT."),
    string_flag("client-key", "Key of the client certificate. Also set by CONSUL_CLIENT_KEY."),
    string_flag(
        "tls-server-name", "Name to expect in the agent's certificate. Also set by"
        " CONSUL_TLS_SERVER_NAME.",
    ),
    string_flag("partition", 'Only "default": others need Consul Enterprise. Also set by CONSUL_PARTITION.'),
)  # fmt: skip
"""The flags for the connection to the agent."""

DATACENTER_FLAG = string_flag("datacenter", "Datacenter of the request. Default: the agent's own.")
SERVER_FLAGS: tuple[Flag, ...] = (
    DATACENTER_FLAG,
    bool_flag("stale", "Let any server answer, not only the leader. The result may be stale."),
)
"""The flags that select which servers answer the agent."""

API_FLAGS = (*CLIENT_FLAGS, *SERVER_FLAGS)
NAMESPACE_FLAG = string_flag(
    "namespace", 'Only "default": others need Consul Enterprise. Also set by CONSUL_NAMESPACE.'
)
NAMESPACED_FLAGS = (*API_FLAGS, NAMESPACE_FLAG)

_HTTP_NAMES = frozenset(f.name for f in API_FLAGS)


def connect(parsed: Parsed, *, as_root: bool = True) -> Client:
    """Returns the HTTP client for the flags and the environment. Raises CommandError.

    Without a token, a person gets that of her sign-in, and otherwise root gets the machine's. Commands
    that pass their token on, delete it, or have the agent store it must turn `as_root` off.
    """
    load_http_client()
    settings = settings_from(parsed)
    if as_root and not (settings.token or parsed.given.keys() & {"token", "token-file"}):
        settings = with_saved_token(settings) or with_root_token(settings)
    return Client(settings if "http-addr" in parsed.given else with_guarded_token(settings))


def connect_to_own_agent(parsed: Parsed) -> Client:
    """Gives root the agent's recovery token if it has no other. Most machines lack the management token."""
    client = connect(parsed)
    if client.settings.token or parsed.given.keys() & {"token", "token-file"}:
        return client
    return Client(with_root_token(client.settings, RECOVERY_TOKEN_FILE))


def node_name(client: Client) -> str:
    """Returns the name of the agent's node. Raises `CommandError` with Consul's text."""
    with error_prefix("Error querying Consul agent"):
        return client.agent.info().config.node_name


def columnize(rows: Sequence[Sequence[str]]) -> str:
    """Aligns columns with two spaces between them, as ryanuber/columnize does."""
    widths: list[int] = []
    for row in rows:
        for i, cell in enumerate(row):
            if i == len(widths):
                widths.append(0)
            widths[i] = max(widths[i], len(cell))
    lines: list[str] = []
    for row in rows:
        cells = [cell.ljust(widths[i]) for i, cell in enumerate(row[:-1])]
        lines.append("  ".join([*cells, row[-1]]))
    return "\n".join(lines)


def pairs(items: Sequence[str], flag: str) -> dict[str, str]:
    """Returns the values of `key=value` flags. Raises CommandError."""
    out_: dict[str, str] = {}
    for item in items:
        key, equals, value = item.partition("=")
        if not equals:
            raise CommandError(f'invalid value "{item}" for flag -{flag}: missing "=" value')
        out_[key] = value
    return out_


def load_data(argument: str, prefix: str = "Error! ") -> bytes:
    """Returns the file of `@file`, standard input for `-`, or the argument. Raises CommandError."""
    if argument.startswith("@"):
        path = argument[1:]
        with file_errors(f"{prefix}Failed to read file", path), open(path, "rb") as file:
            return file.read()
    if argument == "-":
        return sys.stdin.buffer.read()
    return argument.encode("utf-8", "surrogateescape")


def load_text(argument: str, prefix: str = "Error! ", *, lossy: bool = False) -> str:
    """Returns the text of what `load_data` returns. `lossy` is for PEM. Raises CommandError."""
    name = text_file.STANDARD_INPUT if argument == "-" else "the argument"
    if argument.startswith("@"):
        name = argument[1:]
    elif argument != "-" and os.path.isfile(argument):
        err(f"Warning: {argument} is taken as text. To read that file, write '@{argument}'.")
    with error_prefix(f"{prefix}Failed to read text", text_file.NotTextError):
        return text_file.decode(load_data(argument, prefix), name, lossy=lossy)


def load_file(path: str, *, lossy: bool = False) -> str:
    """Returns the text of a file, or of standard input for `-`. `lossy` is for PEM. Raises CommandError."""
    if not path:
        raise CommandError(
            "Failed to load data: Failed to load data: must specify a file path or '-' for stdin"
        )
    name = text_file.STANDARD_INPUT if path == "-" else path
    with file_errors("Failed to load data: Failed to read file", name):
        return text_file.read_argument(path, lossy=lossy)


FORMAT_FLAG = string_flag("format", "Output format {pretty|json}", "pretty")
"""For the commands that Consul has, too."""
JSON_FLAG = string_flag(
    "format",
    "pretty or json. With json, standard output is one JSON document, and messages go to standard error.",
    "pretty",
)
"""For all commands that Consul lacks. They call `out_result`, and their flags may follow their arguments."""


def wants_json(parsed: Parsed) -> bool:
    """Returns True if -format asks for JSON. Raises CommandError."""
    if parsed["format"] not in {"pretty", "json"}:
        raise CommandError(f"Unknown format: {parsed['format']}")
    return bool(parsed["format"] == "json")
