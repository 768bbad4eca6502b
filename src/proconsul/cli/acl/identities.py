"""The command `people restrict`, and the steps by which other commands create identities and roles."""

from collections.abc import Collection
from http import HTTPStatus

from proconsul.cli import arrival
from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, err
from proconsul.cli.reports import only_argument
from proconsul.client import ApiError, Client
from proconsul.client.models import ACLLink, IdentityReport
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.domain.acl.ready_roles import ReadyRole
from proconsul.domain.acl.types import POLICY_MANAGEMENT_ID
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.printable import printable


@command(
    bool_flag("undo", "Let * and the default policy admit the identity again."),
    arrival.WAIT_FLAG,
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] IDENTITY",
)
def restrict(parsed: Parsed) -> int:
    """Lets only the intentions that name an identity admit it, and no longer those from * or the
    default policy. `people add` does this for each identity that it creates. The connections that
    are then denied close, so first create the intentions that it needs. It needs acl = "write".

    $ proconsul people restrict contractor
    """
    name = only_argument(parsed, "identity")
    client = connect(parsed)
    with error_prefix(f"Error changing the identity {printable(name)}"):
        report = client.operator.restrict_identities(identity=[name], undo=parsed["undo"])
    for warning in _outdated(report):
        err(warning)
    if parsed["undo"]:
        text = f"Intentions from * and the default policy apply to {name} as to any service."
    else:
        text = f"Only intentions that name {name} admit it."
    return arrival.conclude(parsed, client, arrival.REMOVED_PEOPLE, report.raw, text)


def restrict_new(client: Client, identities: Collection[str]) -> list[str]:
    """Restricts the identities that have no role yet. Returns lines that say where `*` admits which."""
    if not identities:
        return []
    try:
        report = client.operator.restrict_identities(identity=list(identities), only_new=True)
    except ApiError as error:
        if error.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.NOT_IMPLEMENTED):
            raise
        return [
            f"Warning: Intentions from * and the default policy also admit {name} in every site. Upgrade this"
            f" agent, its servers and the primary's, and then run `proconsul people restrict {name}`."
            for name in identities
        ]
    lines = [
        f"==> Only intentions that name {name} admit it, and none from *."
        if name in report.restricted
        else f"Warning: Intentions from * and the default policy also admit {name}. To end that, run"
        f" `proconsul people restrict {name}`."
        for name in identities
    ]
    return lines + _outdated(report)


def _outdated(report: IdentityReport) -> list[str]:
    warning = (
        f"Warning: Until the servers in {', '.join(report.outdated)} are upgraded, the proxies there"
        f" still admit {', '.join(report.restricted)} by * and by default."
    )
    return [warning] if report.outdated else []


def ensure_role(client: Client, wanted: ReadyRole) -> ACLLink:
    """Creates the role if it is missing. An existing one may have been edited, which only causes a note."""
    primary = client.acl.replication().source_datacenter  # A secondary's copy may be out of date.
    policy_id = _ensure_policy(client, wanted, primary)
    role = client.acl.role_by_name(wanted.name, dc=primary) or client.acl.create_role(
        name=wanted.name, description=wanted.description, policies=[ACLLink(id=policy_id)]
    )
    has_identities = role.service_identities or role.node_identities or role.templated_policies
    if has_identities or [link.id for link in role.policies] != [policy_id]:
        err(
            f"Note: The role {role.name} was edited. See `proconsul acl role read -name {role.name}`."
        )
    return ACLLink(id=role.id)


def _ensure_policy(client: Client, wanted: ReadyRole, primary: str) -> str:
    """Returns the ID of the role's policy. Raises `CommandError` if it has other rules than its name says."""
    if wanted.rules is None:
        return POLICY_MANAGEMENT_ID
    # Consul 1.8 responds to an unknown name with 403, as it does to an unknown token.
    exists = any(listed.name == wanted.name for listed in client.acl.policies(dc=primary))
    policy = client.acl.policy_by_name(wanted.name, dc=primary) if exists else None
    if policy is None:
        policy = client.acl.create_policy(
            name=wanted.name, description=wanted.description, rules=wanted.rules
        )
    if policy.rules != wanted.rules:
        raise CommandError(
            f"the policy {wanted.name} was edited, so it may allow more than its name says. Restore its"
            " rules, or rename it and its role, and repeat this"
        )
    return policy.id
