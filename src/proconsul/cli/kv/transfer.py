"""`kv export` and `kv import`: keys with a prefix as JSON (`command/kv/exp`, `imp`, `impexp`)."""

import re
from base64 import b64encode
from typing import NamedTuple

import msgspec

from proconsul.cli.command import NAMESPACED_FLAGS, command, connect, err, load_text, out, out_bytes
from proconsul.cli.kv.commands import key_argument
from proconsul.client import Client
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util import gobase64, json_text
from proconsul.util.command_errors import CommandError, error_prefix
lazy from proconsul.domain.golang.json import to_json

_UINT64_MAX = 2**64 - 1
_USUAL_VALUE_BYTES_MAX = 512 * 1024
"""The default of `limits.kv_max_value_size`."""


class _Entry(msgspec.Struct, omit_defaults=True):
    """One key of an export. The value is base64."""

    key: str
    flags: int
    value: str
    namespace: str = ""


class _Given(msgspec.Struct):
    """One key of an import. The HTTP API writes null for an empty value."""

    key: str
    flags: int | None = None
    value: str | None = None
    namespace: str | None = None


class _Write(NamedTuple):
    key: str
    value: bytes
    flags: int
    namespace: str


@command(*NAMESPACED_FLAGS, usage="[KEY_OR_PREFIX]")
def export(parsed: Parsed) -> None:
    """Prints all keys that begin with a prefix, with values and flags, as JSON for
    `kv import`.

    $ proconsul kv export web/ > web-keys.json
    """
    prefix = key_argument(parsed)
    with error_prefix("Error querying Consul agent"):
        found = connect(parsed).kv.list(prefix)
    entries = [
        _Entry(
            entry.key, entry.flags, b64encode(entry.value).decode(), entry.raw.get("Namespace", "")
        )
        for entry in found
    ]
    # Consul indents with tabs, and msgspec cannot. Line breaks occur only between JSON tokens.
    text = msgspec.json.format(to_json(msgspec.to_builtins(entries)), indent=1)
    out_bytes(text.replace(b"\n  ", b"\n\t\t").replace(b"\n ", b"\n\t"))


def _data(parsed: Parsed) -> str:
    if not parsed.args:
        raise CommandError("Error! Missing DATA argument")
    if len(parsed.args) > 1:
        raise CommandError(f"Error! Too many arguments (expected 1, got {len(parsed.args)})")
    data: str = parsed.args[0]
    if not data:
        raise CommandError("Error! Empty DATA argument")
    return load_text(data)


@command(
    string_flag("prefix", "The folder into which the keys are written."),
    *NAMESPACED_FLAGS,
    usage="[DATA]",
)
def import_keys(parsed: Parsed) -> None:
    """Writes the keys and values from `kv export`, or from the API with ?recurse. DATA is the
    JSON itself, @ and the name of a file, or - for standard input. Other keys stay as
    they are. If an entry is invalid, nothing is written. A missing permission can still
    stop it halfway.

    $ proconsul kv import @web-keys.json
    $ proconsul kv export -datacenter dc1 web/ | proconsul kv import -datacenter dc2 -
    """
    writes = _writes(_data(parsed), parsed["prefix"].strip("/"))
    client = connect(parsed)
    if not writes:
        err("Nothing to do: the data have no keys")
    for write in filter(_may_be_refused, writes):
        # No key has this index, so the agent checks the request, and nothing is written.
        _put(client, write, "Error! Nothing was imported, because of the key", cas=_UINT64_MAX)
    for write in writes:
        _put(client, write, "Error! Failed writing data for key")
        out(f"Imported: {write.key}")


def _writes(text: str, prefix: str) -> list[_Write]:
    """Checks all entries. Like Go, it ignores the case of their fields. Raises `CommandError`."""
    with error_prefix("Cannot unmarshal data", ValueError, msgspec.ValidationError):
        rows = msgspec.convert(json_text.parse(text), list[dict[str, object]] | None) or []
        lowered = [{name.lower(): value for name, value in row.items()} for row in rows]
        entries = msgspec.convert(lowered, list[_Given])
    writes = []
    for number, entry in enumerate(entries, 1):
        key = f"{prefix}/{entry.key}" if prefix else entry.key
        if not entry.key or key.startswith("/") or re.search("[\ud800-\udfff]", entry.key):
            raise CommandError(
                f"Error! The key of entry {number} is empty, begins with /, or is not valid Unicode"
            )
        if not 0 <= (flags := entry.flags or 0) <= _UINT64_MAX:
            raise CommandError(f"Error! The flags of the key {key} must be 0 to {_UINT64_MAX}")
        with error_prefix(f"Error base 64 decoding value for key {entry.key}", ValueError):
            value = gobase64.decode(entry.value or "")
        writes.append(_Write(key, value, flags, entry.namespace or ""))
    return writes


def _may_be_refused(write: _Write) -> bool:
    """Returns True if it depends on the agent's settings whether a write is valid."""
    is_odd = ".." in write.key.split("/") or write.key != write.key.strip()
    is_large = len(write.value) > _USUAL_VALUE_BYTES_MAX
    return is_odd or is_large


def _put(client: Client, write: _Write, failed: str, cas: int | None = None) -> None:
    target = client.using(namespace=client.settings.namespace or write.namespace)
    with error_prefix(f"{failed} {write.key}"):
        target.kv.put(write.key, write.value, flags=write.flags, cas=cas)
