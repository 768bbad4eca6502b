"""`kv export` and `kv import`: keys with a prefix as JSON (`command/kv/exp`, `imp`, `impexp`)."""

from __future__ import annotations

import re
from base64 import b64encode

import msgspec

from proconsul.cli.command import NAMESPACED_FLAGS, command, connect, load_data, out, out_bytes
from proconsul.cli.kv.commands import key_argument
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util import gobase64
from proconsul.util.command_errors import CommandError, error_prefix


class _Entry(msgspec.Struct, omit_defaults=True):
    """One key of an export. The value is base64."""

    key: str
    flags: int
    value: str
    namespace: str = ""


class _Given(msgspec.Struct):
    """One key of an import. Missing fields are empty."""

    key: str = ""
    flags: int = 0
    value: str = ""
    namespace: str = ""


@command(*NAMESPACED_FLAGS, usage="[KEY_OR_PREFIX]")
def export(parsed: Parsed) -> None:
    """Prints all keys that begin with a prefix, with values and flags, as JSON for
    `kv import`.

    $ proconsul kv export web/ > web-keys.json
    """
    prefix = key_argument(parsed)
    with error_prefix("Error querying Consul agent"):
        found = connect(parsed).kv.list(prefix)
    from proconsul.domain.golang.json import to_json

    entries = [
        _Entry(
            entry.key, entry.flags, b64encode(entry.value).decode(), entry.raw.get("Namespace", "")
        )
        for entry in found
    ]
    # Consul indents with tabs, and msgspec cannot. Line breaks occur only between JSON tokens.
    text = msgspec.json.format(to_json([msgspec.to_builtins(e) for e in entries]), indent=1)
    out_bytes(re.sub(rb"(?m)^ +", lambda indent: b"\t" * len(indent[0]), text))


def _data(parsed: Parsed) -> bytes:
    if not parsed.args:
        raise CommandError("Error! Missing DATA argument")
    if len(parsed.args) > 1:
        raise CommandError(f"Error! Too many arguments (expected 1, got {len(parsed.args)})")
    data: str = parsed.args[0]
    if not data:
        raise CommandError("Error! Empty DATA argument")
    return load_data(data)


@command(
    string_flag("prefix", "The folder into which the keys are written."),
    *NAMESPACED_FLAGS,
    usage="[DATA]",
)
def import_keys(parsed: Parsed) -> None:
    """Writes the keys and values that `kv export` printed. DATA is the JSON itself, @
    and the name of a file, or - for standard input. Other keys stay as they are.

    $ proconsul kv import @web-keys.json
    $ proconsul kv export -datacenter dc1 web/ | proconsul kv import -datacenter dc2 -
    """
    data = _data(parsed)
    client = connect(parsed)
    with error_prefix("Cannot unmarshal data", msgspec.MsgspecError, UnicodeDecodeError):
        entries: list[_Given] = msgspec.json.decode(data, type=list[_Given] | None) or []
    prefix = parsed["prefix"].strip("/")
    for entry in entries:
        key = f"{prefix}/{entry.key}" if prefix else entry.key
        with error_prefix(f"Error base 64 decoding value for key {entry.key}", ValueError):
            value = gobase64.decode(entry.value)
        target = client.using(namespace=client.settings.namespace or entry.namespace)
        with error_prefix(f"Error! Failed writing data for key {key}"):
            target.kv.put(key, value, flags=entry.flags)
        out(f"Imported: {key}")
