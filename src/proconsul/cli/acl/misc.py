"""`acl set-agent-token` and `translate-rules` (command/acl)."""

from proconsul.cli.acl import support as s
from proconsul.cli.command import API_FLAGS, command, connect, err, load_text, out
from proconsul.client import Client, calls
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goquote import go_quote
lazy from proconsul.domain.acl.rules import RulesError
lazy from proconsul.domain.acl.translate import translate_legacy_rules

_KINDS = {
    "default": "default",
    "agent": "agent",
    "master": "agent_master",
    "recovery": "agent_master",
    "replication": "replication",
    "dns": "dns",
    "config_file_service_registration": "config_file_service_registration",
}


@command(*API_FLAGS, usage="[options] TYPE TOKEN")
def set_agent_token(parsed: Parsed) -> None:
    """Changes a token that the agent itself uses, while it runs. TOKEN is the
    SecretID, @ and the name of a file, or - for standard input.

    TYPE is one of:

      default      For requests over HTTP and DNS that come without a token, and for
                   the agent's own work if it has no agent token. Without it these
                   requests have the permissions of the anonymous token.
      agent        For the agent's own work, such as registering its node. It needs
                   node:write for that node, which a node identity grants.
      recovery     Allows the agent's own API when no server can be reached to check
                   a token. `master` is its old name.
      replication  On the servers of a secondary datacenter, for copying ACLs, config
                   entries and intentions from the primary.
      dns          For DNS questions, in place of the default token.
      config_file_service_registration
                   For services and checks in configuration files that have no token.

    $ proconsul acl set-agent-token agent 0bc6bc46-f25e-4262-b2d9-ffbe1d96be6f
    $ proconsul acl set-agent-token default @default.token

    The change is lost when the agent is restarted, unless its configuration has
    acl.enable_token_persistence.
    """
    args = parsed.args
    if not args:
        raise CommandError("Error! Missing TYPE and TOKEN arguments")
    if len(args) == 1:
        missing = "Missing TOKEN argument" if args[0] in _KINDS else "MISSING TYPE argument"
        raise CommandError(f"Error! {missing}")
    if len(args) > 2:
        raise CommandError(f"Error! Too many arguments: expected 2 got {len(args)}")
    kind, given = args
    token = load_text(given).strip()
    if given and not token:
        raise CommandError(f'Error! {given} has no token. To remove the token, give "" instead')
    if not token.isprintable():
        raise CommandError("Error! The token has several lines, or an invisible character")
    if kind not in _KINDS:
        raise CommandError("Unknown token type")
    client = connect(parsed)
    shown = go_quote(kind)
    with error_prefix(f"Failed to set ACL token {shown}"):
        client.agent.set_token(_KINDS[kind], token=token)
    out(f"ACL token {shown} set successfully")


# --- rules from before Consul 1.4


def legacy_rules(client: Client, part: str, *, is_secret: bool) -> str:
    """Returns the rules of a legacy token, by its secret or its accessor. Raises CommandError."""
    if is_secret:
        client = client.using(token=part)
        call = calls.acl.own_token()
    else:
        call = calls.acl.token(s.token_id(client, part))
    token = s.attempt(client, call, "Error reading token")
    if not token.rules:
        raise CommandError("Token is not a legacy token with rules")
    return token.rules


def translated(rules: str) -> str:
    """Returns rules in the present syntax. Raises CommandError."""
    try:
        return translate_legacy_rules(rules)
    except RulesError as error:
        raise CommandError(str(error)) from None


@command(
    bool_flag("token-accessor", "TRANSLATE is the AccessorID of a token that has the rules"),
    bool_flag("token-secret", "TRANSLATE is the SecretID of a token that has the rules"),
    *API_FLAGS,
    usage="[options] TRANSLATE",
)
def translate(parsed: Parsed) -> None:
    """Prints rules from before Consul 1.4 in the syntax of policies. TRANSLATE is the
    rules themselves, @ and the name of a file, or - for standard input.

    $ proconsul acl translate-rules 'key "" { policy = "write" }'
    $ proconsul acl translate-rules @old-rules.hcl

    The rules of a token that still has its own, by its AccessorID:

    $ proconsul acl translate-rules -token-accessor 429cd746-03d5-4bbb-a83a-18b164171c89
    """
    if parsed["token-secret"] and parsed["token-accessor"]:
        raise CommandError("Error - cannot specify both -token-secret and -token-accessor")
    if len(parsed.args) != 1:
        raise CommandError(
            f"Error! Too many arguments: expected 1 got {len(parsed.args)}"
            if parsed.args
            else "Error! Missing TRANSLATE argument"
        )
    data = load_text(parsed.args[0])
    if parsed["token-secret"] or parsed["token-accessor"]:
        client = connect(parsed)
        data = legacy_rules(client, data.strip(), is_secret=parsed["token-secret"])
    if not data.strip():
        err("There are no rules to translate")
    with error_prefix("Error translating rules"):
        out(translated(data))
