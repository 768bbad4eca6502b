"""`keyring` manages the gossip keys of all pools (`command/keyring`), and `keygen` creates one."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, command, connect, err, out
from proconsul.client import Client
from proconsul.config.goflags import Parsed, bool_flag, int_flag, string_flag
from proconsul.domain.error_decoder import SilentMembersError
from proconsul.pki.gossip_keys import new_gossip_key
from proconsul.util.command_errors import CommandError, error_prefix

RELAY_FACTOR_MAX = 5
ATTEMPTS_MAX = 3
_CHANGES = {
    "install": "Installing new gossip encryption key...",
    "use": "Changing primary gossip encryption key...",
    "remove": "Removing gossip encryption key...",
}


@command(
    string_flag(
        "install", "Give this key to all members, so that they can decrypt messages with it."
    ),
    string_flag("use", "Encrypt with this key from now on. It must be installed."),
    string_flag("remove", "Forget this key. It must not be the one in use."),
    bool_flag("rotate", "Replace all keys by a new one."),
    bool_flag("list", "List all keys and how many members have them."),
    bool_flag("list-primary", "List the keys in use and how many members use them."),
    int_flag(
        "relay-factor",
        "Send each response through this many other members, too (at most 5).",
        0,
    ),
    bool_flag("local-only", "With -list: ask only the local datacenter's LAN pool."),
    *CLIENT_FLAGS,
)
def run(parsed: Parsed) -> int:
    """Shows and changes the keys that encrypt gossip, in all datacenters together. The
    agent must be a server. The exit status is 1 if a member did not answer or failed:
    repeat that step before the next one.

    To list the keys, and how many members have them:

    $ proconsul keyring -list

    To replace the key everywhere. If it fails, gossip keeps working; repeat it:

    $ proconsul keyring -rotate

    By hand, that takes three steps. The new key comes from `proconsul keygen`:

    $ proconsul keyring -install 5yT8iYUW/FBT7FYBGgjBiQ==
    $ proconsul keyring -use 5yT8iYUW/FBT7FYBGgjBiQ==
    $ proconsul keyring -remove pUqJrVyVRj5jsiYEkM/tFQ==
    """
    actions = [name for name in ("list", "list-primary", "rotate", *_CHANGES) if parsed[name]]
    if not actions:
        err(run.help("keyring"))
        return 1
    if len(actions) > 1:
        raise CommandError("Only a single action is allowed")
    if not 0 <= parsed["relay-factor"] <= RELAY_FACTOR_MAX:
        raise CommandError("Error parsing relay factor: Relay factor must be in range: [0, 5]")
    if parsed["local-only"] and not parsed["list"]:
        raise CommandError(
            "Error validating local-only: local-only can only be set for list requests"
        )
    client = connect(parsed)
    query = {"relay-factor": str(parsed["relay-factor"])} if parsed["relay-factor"] else {}
    if parsed["local-only"]:
        query["local-only"] = "true"
    with error_prefix("error"):
        if parsed["rotate"]:
            _rotate(client, query)
        elif actions[0] in _CHANGES:
            _change(client, actions[0], parsed[actions[0]], query)
        else:
            _list(client, actions[0], query)
    return 0


def _rotate(client: Client, query: dict[str, str]) -> None:
    """Each step begins only after all living members have saved the result of the previous one."""
    pools = _reach_all(partial(client.get, "/v1/operator/keyring", query))
    key = new_gossip_key()
    _reach_all(partial(_change, client, "install", key, query))
    _reach_all(partial(_change, client, "use", key, query))
    for old in sorted({old for pool in pools for old in pool["Keys"] or ()}):
        _reach_all(partial(_change, client, "remove", old, query))
    out(
        "==> Rotated the gossip key. Enrolled machines that are off fetch it when they return. With your own"
        "\n    CA, give new and absent agents the key from `proconsul keyring -list` as encrypt."
    )


def _reach_all(request: Callable[[], Any]) -> Any:
    """Repeats an idempotent request if a member was silent, since gossip can miss one by chance."""
    for _ in range(ATTEMPTS_MAX - 1):
        with suppress(SilentMembersError):
            return request()
    return request()


def _change(client: Client, action: str, key: str, query: dict[str, str]) -> None:
    out(f"==> {_CHANGES[action]}")
    send = client.post if action == "install" else client.put if action == "use" else client.delete
    send("/v1/operator/keyring", body=json.dumps({"Key": key}).encode(), query=query)


def _list(client: Client, action: str, query: dict[str, str]) -> None:
    primary = action == "list-primary"
    out(f"==> Gathering installed {'primary ' if primary else ''}encryption keys...")
    for row in client.get("/v1/operator/keyring", query) or ():
        out(_shown(row, row["PrimaryKeys"] if primary else row["Keys"]))


def _shown(row: dict[str, Any], keys: dict[str, int] | None) -> str:
    pool = "WAN" if row["WAN"] else f"{row['Datacenter']} (LAN)"
    segment = f" [{row['Segment']}]" if row.get("Segment") else ""
    lines = ["", f"{pool}{segment}:"]
    lines += [f"  ===> {node}: {message}" for node, message in (row.get("Messages") or {}).items()]
    lines += [f"  {key} [{count}/{row['NumNodes']}]" for key, count in (keys or {}).items()]
    return "\n".join(lines)


@command(usage="")
def generate(_: Parsed) -> None:
    """Prints a new random key for gossip encryption. All agents need the same one, in
    the setting `encrypt`.

    $ proconsul keygen > gossip.key
    """
    out(new_gossip_key())
