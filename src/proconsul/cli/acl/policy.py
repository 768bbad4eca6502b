"""`acl policy create`, `read`, `update`, `delete` and `list` (command/acl/policy)."""

from contextlib import suppress

from proconsul.cli import arrival
from proconsul.cli.acl import formats
from proconsul.cli.acl import support as s
from proconsul.cli.check_and_set import check_and_set
from proconsul.cli.command import FORMAT_FLAG, NAMESPACED_FLAGS, command, connect, err, load_text
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import ApiCall, Client, calls
from proconsul.client.call import required
from proconsul.client.models import (
    ACLPolicy,
)
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import RulesError
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.goquote import go_quote
lazy from proconsul.cli.acl.misc import legacy_rules, translated

_FIELDS = (
    "ID", "Name", "Description", "Rules", "Datacenters!", "Hash!", "CreateIndex", "ModifyIndex",
    "Namespace",
)  # fmt: skip
_STUB_FIELDS = tuple(field for field in _FIELDS if field != "Rules")
_EITHER = "Must specify either the -id or -name parameters"
_ID = s.id_flag("policy", "ID")
_NAME = string_flag("name", "The name of the policy.")
_SHOWN = (s.meta_flag("policy"), FORMAT_FLAG, *NAMESPACED_FLAGS)
_CONTENT = (
    string_flag("description", "A description of the policy"),
    strings_flag(
        "valid-datacenter",
        "Datacenter that the policy should be valid within. This flag may be specified multiple"
        " times",
    ),
    string_flag(
        "rules",
        "The policy rules. May be prefixed with '@' to indicate that the value is a file path to"
        " load the rules from. '-' may also be given to indicate that the rules are available on"
        " stdin",
    ),
)


def _pretty(policy: formats.AnyPolicy, *, meta: bool, indent: str = "") -> str:
    text = formats.named_lines(policy, indent)
    text += f"{indent}Datacenters:  {', '.join(policy.datacenters)}\n"
    return text + (formats.meta_lines(policy, 14, indent) if meta else "")


def _show(parsed: Parsed, policy: ACLPolicy) -> None:
    with suppress(RulesError):  # the servers have accepted the rules, and may run another version
        if warning := parse_rules(policy.rules).warning:
            err(f"Warning: {warning}")
    pretty = _pretty(policy, meta=parsed["meta"]) + f"Rules:\n{policy.rules}"
    formats.show(parsed, formats.in_order(policy, _FIELDS), pretty)


@command(
    _NAME,
    *_CONTENT,
    string_flag(
        "from-token",
        "The legacy token to retrieve the rules for when creating this policy, in place of -rules",
    ),
    bool_flag("token-secret", "The token of -from-token is a SecretID and not an AccessorID"),
    arrival.WAIT_FLAG,
    *_SHOWN,
    usage="-name NAME [options]",
)
def create(parsed: Parsed) -> int:
    r"""Creates a policy: rules that tokens and roles can be linked to. The rules are
    given as text, as @ and the name of a file, or as - for standard input.

    $ proconsul acl policy create -name web-config -rules 'key_prefix "web/" { policy = "write" }'
    $ proconsul acl policy create -name operators -description "People on call" -rules @operators.hcl

    A policy that is valid in two datacenters only:

    $ proconsul acl policy create -name west -rules @west.hcl \
        -valid-datacenter dc1 -valid-datacenter dc2
    """
    if not parsed["name"]:
        raise UsageError("Missing require '-name' flag")
    client = connect(parsed)
    with error_prefix("Error loading rules"):
        rules = _rules(client, parsed)
    call = calls.acl.create_policy(
        name=parsed["name"],
        description=parsed["description"],
        datacenters=parsed["valid-datacenter"] or None,
        rules=rules,
    )
    _show(parsed, s.attempt(client, call, "Failed to create new policy"))
    return arrival.await_on_request(parsed, client, arrival.POLICIES)


def _rules(client: Client, parsed: Parsed) -> str:
    if not parsed["from-token"]:
        return _given_rules(parsed)
    if parsed["rules"]:
        raise CommandError("Cannot specify both -rules and -from-token")
    with error_prefix("Invalid -from-token value"):
        token = load_text(parsed["from-token"], "").strip()
    return translated(legacy_rules(client, token, is_secret=parsed["token-secret"]))


def _given_rules(parsed: Parsed) -> str:
    rules = load_text(parsed["rules"], "")
    if parsed["rules"] and not rules.strip():
        err(
            f"Warning: {parsed['rules']} has no rules, so the policy neither allows nor denies anything"
        )
    return rules


def _found(client: Client, parsed: Parsed) -> str:
    if not parsed["id"] and not parsed["name"]:
        raise CommandError(_EITHER)
    return s.selected_id(client, parsed, "policy")


@command(_ID, _NAME, *_SHOWN, usage="[options] POLICY")
def read(parsed: Parsed) -> None:
    """Shows a policy with its rules. It is found by its ID, of which the beginning is
    enough, or by its name.

    $ proconsul acl policy read -name operators
    $ proconsul acl policy read -id 0479e93e
    """
    client = connect(parsed)
    _show(parsed, _stored(client, _found(client, parsed)))


def _stored(client: Client, policy_id: str) -> ACLPolicy:
    with error_prefix(f"Error reading policy {go_quote(policy_id)}"):
        return client.execute(required(calls.acl.policy(policy_id)))


@command(_ID, _NAME, *_CONTENT, s.no_merge_flag("policy"), arrival.WAIT_FLAG, *_SHOWN)
def update(parsed: Parsed) -> int:
    """Changes a policy. What is not given stays as it is, unless -no-merge is set.

    $ proconsul acl policy update -name operators -rules @operators.hcl

    To change the name, find the policy by its ID:

    $ proconsul acl policy update -id 0479e93e -name on-call
    """
    client = connect(parsed)
    primary = in_primary(client)
    policy_id = _found(primary, parsed)
    with error_prefix("Error loading data source"):
        rules = _given_rules(parsed)

    def prepare() -> ApiCall[ACLPolicy]:
        old = ACLPolicy() if parsed["no-merge"] else _stored(primary, policy_id)
        return calls.acl.update_policy(
            policy_id,
            cas=None if parsed["no-merge"] else old.modify_index,
            id=policy_id,
            name=parsed.given.get("name", old.name),
            description=parsed.given.get("description", old.description),
            rules=rules if "rules" in parsed.given else old.rules,
            datacenters=parsed["valid-datacenter"] or old.datacenters or None,
        )

    _show(parsed, check_and_set(client, prepare, f"Error updating policy {go_quote(policy_id)}"))
    return arrival.await_on_request(parsed, client, arrival.POLICIES)


@command(_ID, _NAME, arrival.WAIT_FLAG, *NAMESPACED_FLAGS, usage="[options] POLICY")
def delete(parsed: Parsed) -> int:
    """Deletes a policy. Tokens and roles that are linked to it lose what it allowed.

    $ proconsul acl policy delete -name operators
    """
    client = connect(parsed)
    policy_id = _found(client, parsed)
    s.delete(client.acl.delete_policy, "policy", policy_id)
    return arrival.await_on_request(parsed, client, arrival.POLICIES)


@command(*_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the policies without their rules.

    $ proconsul acl policy list
    """
    policies = s.attempt(
        connect(parsed), calls.acl.policies(), "Failed to retrieve the policy list"
    )
    shown = "".join(_pretty(policy, meta=parsed["meta"], indent="   ") for policy in policies)
    formats.show(parsed, [formats.in_order(policy, _STUB_FIELDS) for policy in policies], shown)
