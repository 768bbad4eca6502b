"""`kv get`, `kv put` and `kv delete`."""

import base64

from proconsul.cli.command import NAMESPACED_FLAGS, command, connect, load_data, out, out_bytes
from proconsul.client import Client, models
from proconsul.config.goflags import Parsed, bool_flag, string_flag, uint_flag
from proconsul.util import gobase64
from proconsul.util.command_errors import CommandError, error_prefix

_CAS = bool_flag(
    "cas", "Write only if the key has not changed since -modify-index, which is required."
)
_INDEX = uint_flag("modify-index", "The ModifyIndex that -cas compares with.")


def key_argument(parsed: Parsed) -> str:
    """Returns the only argument, or "" if there is none. Raises `CommandError`."""
    if len(parsed.args) > 1:
        raise CommandError(f"Too many arguments (expected 1, got {len(parsed.args)})")
    # No key starts with a slash, but people often write one.
    return parsed.args[0].removeprefix("/") if parsed.args else ""


@command(
    bool_flag("base64", "Print values in base 64."),
    bool_flag("detailed", "Print indexes, flags and the session, too."),
    bool_flag("keys", "List the keys below the prefix, without values."),
    bool_flag("recurse", "List everything below the prefix."),
    string_flag("separator", "With -keys: list only up to this separator.", "/"),
    *NAMESPACED_FLAGS,
    usage="[options] [KEY_OR_PREFIX]",
)
def get(parsed: Parsed) -> None:
    """Prints the value of a key, exactly as it was written. If there is no such key,
    the command fails.

    $ proconsul kv get web/connections

    To print its indexes and flags, too, and the session that holds its lock:

    $ proconsul kv get -detailed web/connections

    To list all keys that begin with a prefix, with or without their values. Without a
    prefix, all keys are listed.

    $ proconsul kv get -recurse web/
    $ proconsul kv get -keys web/
    """
    key = key_argument(parsed)
    if not key and not (parsed["recurse"] or parsed["keys"]):
        raise CommandError("Error! Missing KEY argument")
    client = connect(parsed)
    with error_prefix("Error querying Consul agent"):
        exists = _query(client, key, parsed)
    if not exists:
        raise CommandError(f"Error! No key exists at: {key}")


def _query(client: Client, key: str, parsed: Parsed) -> bool:
    """Prints the result. Returns False if a single key was requested and does not exist."""
    if parsed["keys"] and not (parsed["recurse"] and parsed["detailed"]):
        separator = "" if parsed["recurse"] else parsed["separator"]
        for found in client.kv.keys(key, separator=separator):
            out_bytes(found.encode(errors="surrogateescape"))
        return True
    if parsed["recurse"]:
        pairs = client.kv.list(key)
        for i, pair in enumerate(pairs):
            if parsed["detailed"]:
                out_bytes(_pretty(pair, parsed["base64"], with_value=not parsed["keys"]))
                if i < len(pairs) - 1:
                    out()
            else:
                out_bytes(pair.key.encode() + b":" + _value(pair, parsed["base64"]))
        return True
    entry = client.kv.get(key)
    if entry is None:
        return False
    encoded = parsed["base64"]
    out_bytes(_pretty(entry, encoded) if parsed["detailed"] else _value(entry, encoded))
    return True


def _value(pair: models.KVPair, encoded: bool) -> bytes:
    return base64.b64encode(pair.value) if encoded else pair.value


def _pretty(pair: models.KVPair, encoded: bool, *, with_value: bool = True) -> bytes:
    fields = {
        "CreateIndex": pair.create_index,
        "Flags": pair.flags,
        "Key": pair.key,
        "LockIndex": pair.lock_index,
        "ModifyIndex": pair.modify_index,
        "Session": pair.session or "-",
    }
    if namespace := pair.raw.get("Namespace"):  # only Consul Enterprise has it
        fields["Namespace"] = namespace
    # "ModifyIndex" is the longest name, and six spaces follow it.
    lines = [f"{name:<17}{value}".encode() for name, value in fields.items()]
    return b"\n".join([*lines, b"%-17s" % b"Value" + _value(pair, encoded) if with_value else b""])


@command(
    bool_flag("acquire", "Take the lock on the key for -session."),
    bool_flag("base64", "DATA is in base 64."),
    _CAS,
    uint_flag("flags", "A number of your choice that is stored with the value."),
    _INDEX,
    bool_flag("release", "Release the lock that -session holds on the key."),
    string_flag("session", "Session for -acquire and -release."),
    *NAMESPACED_FLAGS,
    usage="[options] KEY [DATA]",
)
def put(parsed: Parsed) -> None:
    """Writes a value. DATA is the value itself, @ and the name of a file, or - for
    standard input. Without DATA the value is empty.

    $ proconsul kv put web/connections 5
    $ proconsul kv put web/license @license.lic
    $ echo secret | proconsul kv put web/password -

    To write only if nobody has changed the key since it was read, give the ModifyIndex
    from `kv get -detailed`. 0 means that the key must not exist yet:

    $ proconsul kv put -cas -modify-index=844 web/connections 6

    To lock the key for an existing session:

    $ proconsul kv put -acquire -session=5c6d1a7e-2ba5-4d9c-a0b3-4b1f2e8f7a11 web/leader s1
    """
    if not parsed.args:
        raise CommandError("Error! Missing KEY argument")
    if len(parsed.args) > 2:
        raise CommandError(f"Error! Too many arguments (expected 1 or 2, got {len(parsed.args)})")
    key = parsed.args[0]
    data = load_data(parsed.args[1]) if len(parsed.args) == 2 else b""
    if parsed["base64"]:
        with error_prefix("Error! Cannot base 64 decode data", ValueError):
            data = gobase64.decode(data.decode("latin-1"))
    if (parsed["acquire"] or parsed["release"]) and not parsed["session"]:
        raise CommandError("Error! Missing -session (required with -acquire and -release)")
    if parsed["cas"] and not parsed["modify-index"]:
        raise CommandError("Must specify -modify-index with -cas!")
    if key.startswith("/"):
        raise CommandError(
            f"Error! Failed writing data: Invalid key. Key must not begin with a '/': {key}"
        )
    client = connect(parsed)
    cas = acquire = release = None
    done = f"Data written to: {key}"
    refused = ""
    if parsed["cas"]:
        cas = parsed["modify-index"]
        refused = f"Error! Did not write to {key}: CAS failed"
    elif parsed["acquire"]:
        acquire = parsed["session"]
        done = f"Lock acquired on: {key}"
        refused = "Error! Did not acquire lock"
    elif parsed["release"]:
        release = parsed["session"]
        done = f"Lock released on: {key}"
        refused = "Error! Did not release lock"
    what = f"Did not write to {key}" if parsed["cas"] else "Failed writing data"
    with error_prefix(f"Error! {what}"):
        succeeded = client.kv.put(
            key, data, flags=parsed["flags"], cas=cas, acquire=acquire, release=release
        )
    if refused and not succeeded:
        raise CommandError(refused)
    out(f"Success! {done}")


@command(
    _CAS,
    _INDEX,
    bool_flag("recurse", "Delete all keys with this prefix."),
    *NAMESPACED_FLAGS,
    usage="[options] KEY_OR_PREFIX",
)
def delete(parsed: Parsed) -> None:
    """Deletes a key. It is no error if the key does not exist.

    $ proconsul kv delete web/connections

    To delete all keys that begin with a prefix. The last slash matters, since `web` is
    the beginning of `website`, too:

    $ proconsul kv delete -recurse web/
    """
    key = key_argument(parsed)
    cas = parsed["cas"]
    recurse = parsed["recurse"]
    index = parsed["modify-index"]
    if not key and not recurse:
        raise CommandError("Error! Missing KEY argument")
    if cas and not index:
        raise CommandError("Must specify -modify-index with -cas!")
    if index and not cas:
        raise CommandError("Cannot specify -modify-index without -cas!")
    if recurse and cas:
        raise CommandError("Cannot specify both -cas and -recurse!")
    failed = f"Error deleting key {key}"
    done = f"Deleted key: {key}"
    if recurse:
        failed = f"Error! Did not delete prefix {key}"
        done = f"Deleted keys with prefix: {key}"
    elif cas:
        failed = f"Error! Did not delete key {key}"
    with error_prefix(failed):
        succeeded = connect(parsed).kv.delete(key, recurse=recurse, cas=index if cas else None)
    if cas and not succeeded:
        raise CommandError(f"{failed}: CAS failed")
    out(f"Success! {done}")
