"""`keyring` manages the gossip keys of all pools (`command/keyring`), and `keygen` creates one."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from proconsul.cli.command import CLIENT_FLAGS, command, connect, err, out
from proconsul.client import Client, models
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
    repeat that step before the next one. A branch has its own keys, which only a command in
    that branch shows or changes.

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
    relay_factor = parsed["relay-factor"] or None
    with error_prefix("error"):
        if parsed["rotate"]:
            _rotate(client, relay_factor)
        elif actions[0] in _CHANGES:
            _change(client, actions[0], parsed[actions[0]], relay_factor)
        else:
            _list(client, actions[0], relay_factor, local_only=parsed["local-only"])
    return 0


def _rotate(client: Client, relay_factor: int | None) -> None:
    """Each step begins only after all living members have saved the result of the previous one."""
    pools = _reach_all(partial(client.keyring.list, relay_factor=relay_factor))
    key = new_gossip_key()
    _reach_all(partial(_change, client, "install", key, relay_factor))
    _reach_all(partial(_change, client, "use", key, relay_factor))
    for old in sorted({old for pool in pools for old in pool.keys}):
        _reach_all(partial(_change, client, "remove", old, relay_factor))
    out(
        "==> Rotated the gossip key. Enrolled machines that are off fetch it when they return. With your own"
        "\n    CA, give new and absent agents the key from `proconsul keyring -list` as encrypt."
    )


def _reach_all[T](request: Callable[[], T]) -> T:
    """Repeats an idempotent request if a member was silent, since gossip can miss one by chance."""
    for _ in range(ATTEMPTS_MAX - 1):
        with suppress(SilentMembersError):
            return request()
    return request()


def _change(client: Client, action: str, key: str, relay_factor: int | None) -> None:
    out(f"==> {_CHANGES[action]}")
    keyring = client.keyring
    send = {"install": keyring.install, "use": keyring.use, "remove": keyring.remove}[action]
    send(key=key, relay_factor=relay_factor)


def _list(client: Client, action: str, relay_factor: int | None, *, local_only: bool) -> None:
    primary = action == "list-primary"
    out(f"==> Gathering installed {'primary ' if primary else ''}encryption keys...")
    for row in client.keyring.list(relay_factor=relay_factor, local_only=local_only):
        out(_shown(row, row.primary_keys if primary else row.keys))


def _shown(row: models.KeyringResponse, keys: dict[str, int]) -> str:
    pool = "WAN" if row.wan else f"{row.datacenter} (LAN)"
    segment = f" [{row.segment}]" if row.segment else ""
    lines = ["", f"{pool}{segment}:"]
    lines += [f"  ===> {node}: {message}" for node, message in row.messages.items()]
    lines += [f"  {key} [{count}/{row.num_nodes}]" for key, count in keys.items()]
    return "\n".join(lines)


@command(usage="")
def generate(_: Parsed) -> None:
    """Prints a new random key for gossip encryption. All agents need the same one, in
    the setting `encrypt`.

    $ proconsul keygen > gossip.key
    """
    out(new_gossip_key())
