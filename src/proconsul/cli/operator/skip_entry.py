"""`operator raft skip-entry`: shows an entry in a stopped server's log, and replaces it with a no-op."""

import json
from pathlib import Path
from typing import Any

from proconsul.cli.command import JSON_FLAG, columnize, command, out, out_result
from proconsul.config.goflags import Parsed, bool_flag, string_flag, uint_flag
from proconsul.domain.base import bytes_of, decode
from proconsul.domain.log.guard import Guard
from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType
from proconsul.domain.mesh.config_entries.messages import open_request
from proconsul.host.recovery.stopped_log import open_stopped_log
from proconsul.raft.core.types import RaftError
from proconsul.util.command_errors import CommandError
from proconsul.util.errors import WireError
from proconsul.util.redact import HIDDEN
from proconsul.wire.msgpack import unpack_large
from proconsul.wire.raft import Entry, LogType

_SECRETS = frozenset({b"Token", b"SecretID", b"PrivateKey", b"SigningKey", b"ACL"})
_SHOWN_CHARS_MAX = 16_000


@command(
    string_flag("data-dir", "The data directory of the stopped server."),
    uint_flag("index", "The index of the entry, as the server's log names it."),
    bool_flag("replace", "Replace the entry with a no-op. Without it, nothing is changed."),
    JSON_FLAG,
)
def run(parsed: Parsed) -> None:
    """Shows an entry in the Raft log of a stopped server. With -replace, it keeps
    a copy and replaces the entry with a no-op. This is the last resort if all
    servers halt on the same entry. Do it on all of them, or their data differ.

    $ proconsul operator raft skip-entry -data-dir=/var/lib/proconsul -index=1234
    """
    if not parsed["data-dir"] or not parsed["index"]:
        raise CommandError(
            "Both -data-dir and -index are required. The server's log names the index"
        )
    copy = None
    try:
        with open_stopped_log(Path(parsed["data-dir"])) as log:
            entry = log.entry(parsed["index"])
            description = _describe(entry)
            out(description)
            if entry.type is LogType.NOOP:
                out("The entry is already a no-op.")
            elif not parsed["replace"]:
                out("Nothing was changed. Add -replace to replace the entry with a no-op.")
            else:
                copy = log.replace_with_noop(entry)
                out(f"The entry is now a no-op. A copy, which may contain secrets, is in {copy}.")
                out("Do the same on every other server before you start any of them.")
    except (RaftError, OSError) as error:
        raise CommandError(f"Error! {error}") from None
    document = {
        "Index": entry.index,
        "Term": entry.term,
        "Type": entry.type.name,
        "Description": description,
        "Copy": copy and str(copy),
    }
    out_result(parsed, document)


def _describe(entry: Entry) -> str:
    rows = [("Index", str(entry.index)), ("Term", str(entry.term)), ("Type", entry.type.name)]
    if entry.type is not LogType.COMMAND or not entry.data:
        return columnize(rows)
    rows.append(("Size", f"{len(entry.data)} bytes"))
    if entry.extensions:
        return f"{columnize(rows)}\nThis is one chunk of a large command."
    number = entry.data[0] & ~IGNORE_UNKNOWN_TYPE_FLAG
    body = entry.data[1:]
    name = MessageType(number).name if number in set(MessageType) else "unknown"
    try:
        if number == MessageType.GUARD and (inner := bytes_of(decode(body, Guard).command)):
            return _describe(Entry(entry.index, entry.term, entry.type, inner))
        if number in {MessageType.CONFIG_ENTRY, MessageType.SERVICE_INTENTIONS}:
            body = open_request(body)[2]
        content = json.dumps(_readable(unpack_large(body)), indent=2, default=repr)
    except (WireError, RecursionError) as error:
        content = f"Its content cannot be shown: {error}"
    return f"{columnize([*rows, ('Command', f'{name} ({number})')])}\n{content[:_SHOWN_CHARS_MAX]}"


def _readable(value: Any) -> Any:
    """Returns decoded msgpack with strings for its bytes, and without tokens and private keys."""
    if isinstance(value, dict):
        return {
            _readable(key): HIDDEN if key in _SECRETS and item else _readable(item)
            for key, item in value.items()
        }
    if isinstance(value, list):
        return list(map(_readable, value))
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else value
