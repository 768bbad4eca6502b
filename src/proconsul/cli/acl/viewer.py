"""`acl viewer`: an expiring, read-only token for a colleague."""

import re
import time
from contextlib import suppress
from datetime import datetime, timedelta

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    connect,
    err,
    out_result,
)
from proconsul.cli.reports import only_argument
from proconsul.client import ApiError, Client
from proconsul.client.models import ACLLink, ACLPolicy, ACLToken
from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.domain.acl.viewer import viewer_policy_name, viewer_rules
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.goduration import parse_duration_ns

MINUTE_NS = 60 * 10**9
DAY_NS = 24 * 60 * MINUTE_NS
DAYS_MAX = 3650
REPLICATION_S = 10.0
POLL_S = 0.2


@command(
    string_flag(
        "expires", "The token's lifetime, such as 8h or 30d, or its last day. Default: 7d.", "7d"
    ),
    strings_flag("kv", "Also read the keys with this prefix, or all keys with /. May be repeated."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] NAME",
)
def create(parsed: Parsed) -> None:
    """Prints an expiring token with which a colleague can use the console and the reports of
    all datacenters. It changes nothing, and cannot read gossip keys, tokens, CA keys, logs or
    the key-value store. The command needs acl = "write", and the primary must be reachable.

    $ proconsul acl viewer ada
    $ proconsul acl viewer -expires 30d -kv shop/ ada
    """
    name = only_argument(parsed, "colleague")
    if not name.strip():
        raise UsageError("The colleague's name is empty")
    expires_ns = lifetime_ns(parsed["expires"])
    rules = viewer_rules(map(_key_prefix, parsed["kv"]))
    client = connect(parsed)
    with error_prefix("Error creating the token"):
        policy = _ensure_policy(client, rules)
        token = client.acl.create_token(
            description=f"{name} (read-only)",
            policies=[ACLLink(id=policy.id)],
            expiration_ttl=expires_ns,
        )
    is_replicated = _await_replication(client, token, policy)
    out_result(parsed, token.raw, token.secret_id)
    keys = f"the keys below {', '.join(parsed['kv'])}" if parsed["kv"] else "no keys (see -kv)"
    expires = re.sub(r"\.\d+", "", token.expiration_time or "")
    err(f"==> {name} can sign in to the console with this token, or set CONSUL_HTTP_TOKEN to it.")
    err(f"==> It reads the reports, the whole catalog, the config entries, and {keys}.")
    err(f"==> It expires at {expires}. To revoke it earlier, run:")
    err(f"    proconsul acl token delete -accessor-id {token.accessor_id}")
    if not is_replicated:
        err(
            "==> Warning: it has not reached this datacenter yet. See `proconsul federation status`."
        )


def lifetime_ns(duration: str) -> int:
    """Parses a number of days, a duration of Go, or the last day or moment in ISO 8601, in local time.

    Zero is refused, since it would mean "never".
    """
    with suppress(ValueError, OverflowError):
        if days := re.fullmatch(r"(\d+)d", duration):
            parsed_ns = int(days[1]) * DAY_NS
        elif date := re.fullmatch(r"\d{4}-\d\d-\d\d([T ].+)?", duration):
            end = datetime.fromisoformat(duration) + timedelta(days=0 if date[1] else 1)
            parsed_ns = round(end.timestamp() - time.time()) * 10**9
        else:
            parsed_ns = parse_duration_ns(duration)
        if MINUTE_NS <= parsed_ns <= DAYS_MAX * DAY_NS:
            return parsed_ns
    raise UsageError(
        f"-expires must be a duration from 1m to {DAYS_MAX}d, such as 8h or 30d, or the last day within"
        " that time, as YYYY-MM-DD"
    )


def _key_prefix(given: str) -> str:
    """Returns the prefix for a rule. An unset variable of the shell must not grant all keys."""
    if not given or not given.isprintable() or given.endswith("*") or "${" in given:
        raise UsageError("-kv needs a plain prefix such as shop/, or / for all keys")
    return given.removeprefix("/")


def _ensure_policy(client: Client, rules: str) -> ACLPolicy:
    """Returns the policy with these rules, and creates it if necessary. Raises `CommandError`."""
    name = viewer_policy_name(rules)
    primary = client.acl.replication().source_datacenter  # A secondary's copy may be out of date.
    # Consul 1.8 responds to an unknown name with 403, as it does to an unknown token.
    exists = any(listed.name == name for listed in client.acl.policies(dc=primary))
    policy = client.acl.policy_by_name(name, dc=primary) if exists else None
    if policy is None:
        description = "Written by `proconsul acl viewer`"
        return client.acl.create_policy(name=name, description=description, rules=rules)
    if policy.rules != rules or policy.datacenters:
        raise CommandError(
            f"the policy {name} was edited, so it may not be read-only. Rename it with"
            f" `proconsul acl policy update -id {policy.id} -name NEW`, and repeat this"
        )
    return policy


def _await_replication(client: Client, token: ACLToken, policy: ACLPolicy) -> bool:
    """Returns True when the agent's datacenter has both, or False after `REPLICATION_S`."""
    deadline = time.monotonic() + REPLICATION_S
    while time.monotonic() < deadline:
        with suppress(ApiError):
            if client.acl.policy_by_name(policy.name) and client.acl.token(token.accessor_id):
                return True
        time.sleep(POLL_S)
    return False
