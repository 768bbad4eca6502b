"""`acl set-agent-token` and `translate-rules` (command/acl)."""

from __future__ import annotations

from proconsul.cli.acl import support as s
from proconsul.cli.acl import usage
from proconsul.cli.client import Client
from proconsul.cli.command import API_FLAGS, Command, connect, load_data, out
from proconsul.cli.errors import CommandError
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.goquote import go_quote

_KINDS = {
    "default": "default",
    "agent": "agent",
    "master": "agent_master",
    "recovery": "agent_master",
    "replication": "replication",
    "dns": "dns",
    "config_file_service_registration": "config_file_service_registration",
}


def _set_agent_token(parsed: Parsed) -> int:
    args = parsed.args
    if not args:
        raise CommandError("Error! Missing TYPE and TOKEN arguments")
    if len(args) == 1:
        missing = "Missing TOKEN argument" if args[0] in _KINDS else "MISSING TYPE argument"
        raise CommandError(f"Error! {missing}")
    if len(args) > 2:
        raise CommandError(f"Error! Too many arguments: expected 2 got {len(args)}")
    kind, given = args
    token = load_data(given).decode("utf-8", "surrogateescape")
    if kind not in _KINDS:
        raise CommandError("Unknown token type")
    client, shown = connect(parsed), go_quote(kind)
    s.attempt(
        f"Failed to set ACL token {shown}",
        lambda: client.put_json(f"/v1/agent/token/{_KINDS[kind]}", {"Token": token}),
    )
    out(f"ACL token {shown} set successfully")
    return 0


# --- rules from before Consul 1.4


def legacy_rules(client: Client, part: str, *, is_secret: bool) -> str:
    """Returns the rules of a legacy token, by its secret or its accessor. Raises CommandError."""
    if is_secret:
        client = Client(client.settings._replace(token=part))
        path = "/v1/acl/token/self"
    else:
        path = f"/v1/acl/token/{s.token_id(client, part)}"
    token = s.attempt("Error reading token", lambda: client.get(path))
    if not token.get("Rules"):
        raise CommandError("Token is not a legacy token with rules")
    return str(token["Rules"])


def translated(rules: str) -> str:
    """Returns rules in the present syntax. Raises CommandError."""
    from proconsul.domain.acl.rules import RulesError
    from proconsul.domain.acl.translate import translate_legacy_rules

    try:
        return translate_legacy_rules(rules)
    except RulesError as error:
        raise CommandError(str(error)) from None


def _translate(parsed: Parsed) -> int:
    if parsed["token-secret"] and parsed["token-accessor"]:
        raise CommandError("Error - cannot specify both -token-secret and -token-accessor")
    if len(parsed.args) != 1:
        raise CommandError(
            f"Error! Too many arguments: expected 1 got {len(parsed.args)}"
            if parsed.args
            else "Error! Missing TRANSLATE argument"
        )
    data = load_data(parsed.args[0]).decode("utf-8", "surrogateescape")
    if parsed["token-secret"] or parsed["token-accessor"]:
        client = connect(parsed)
        data = legacy_rules(client, data.strip(), is_secret=parsed["token-secret"])
    out(s.attempt("Error translating rules", lambda: translated(data)))
    return 0


TRANSLATE = Command(
    usage.TRANSLATE,
    _translate,
    (
        bool_flag("token-accessor", "TRANSLATE is the AccessorID of a token that has the rules"),
        bool_flag("token-secret", "TRANSLATE is the SecretID of a token that has the rules"),
        *API_FLAGS,
    ),
)
SET_AGENT_TOKEN = Command(
    usage.SET_AGENT_TOKEN,
    _set_agent_token,
    API_FLAGS,
)
