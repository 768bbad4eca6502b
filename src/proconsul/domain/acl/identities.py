"""The policies behind a token's identities, and which of its policies are valid in a datacenter.

Follows `SyntheticPolicy` and `EmbeddedPolicy` in agent/structs/acl.go, and `filterPoliciesByScope` in
agent/consul/acl.go.
"""

from collections.abc import Iterable
from contextlib import suppress

from proconsul.domain.acl.templates import (
    NODE_TEMPLATE,
    SERVICE_TEMPLATE,
    TEMPLATES,
    render_template,
)
from proconsul.domain.acl.types import (
    MANAGEMENT_RULES,
    TYPE_CLIENT,
    TYPE_MANAGEMENT,
    ACLNodeIdentity,
    ACLPolicy,
    ACLRole,
    ACLServiceIdentity,
    ACLToken,
    ACLTokenListStub,
)
from proconsul.domain.errors import DomainError

_LEGACY = 1
"""`ACLPolicy.syntax` before Consul 1.4."""


def service_policy(identity: ACLServiceIdentity) -> ACLPolicy:
    """Returns the policy to register the service and its sidecar, and to read all services and nodes."""
    name = identity.service_name
    return ACLPolicy(
        name=f"synthetic policy of service {name}",
        rules=TEMPLATES[SERVICE_TEMPLATE].render(name),
        datacenters=identity.datacenters,
    )


def node_policy(identity: ACLNodeIdentity) -> ACLPolicy:
    """Returns the policy to register the node in its datacenter, and to read all services."""
    name = identity.node_name
    return ACLPolicy(
        name=f"synthetic policy of node {name}",
        rules=TEMPLATES[NODE_TEMPLATE].render(name),
        datacenters=[identity.datacenter],
    )


def embedded_policy(token: ACLToken) -> ACLPolicy | None:
    """Returns the policy in a token from before Consul 1.4, whose rules are part of the token."""
    if token.type == TYPE_MANAGEMENT:
        return ACLPolicy(name="legacy-management", rules=MANAGEMENT_RULES)
    if token.rules or token.type == TYPE_CLIENT:
        return ACLPolicy(name="legacy-policy", rules=token.rules, syntax=_LEGACY)
    return None


def is_of_service(token: ACLToken | ACLTokenListStub, service: str) -> bool:
    """Returns True if the token itself has the identity or the templated policy of a service."""
    return any(
        identity.service_name == service for identity in token.service_identities or ()
    ) or any(
        (policy.template_name, policy.name) == (SERVICE_TEMPLATE, service)
        for policy in token.templated_policies or ()
    )


def has_links(token: ACLToken) -> bool:
    """Returns True if the token has policies, roles or identities. Otherwise, only its own rules count."""
    return bool(
        token.policies
        or token.roles
        or token.service_identities
        or token.node_identities
        or token.templated_policies
    )


def linked_policies(token: ACLToken, roles: Iterable[ACLRole]) -> list[str]:
    """Returns the IDs of the policies of the token and of its roles, sorted and without duplicates."""
    ids = {link.id for link in token.policies or ()}
    for role in roles:
        ids.update([link.id for link in role.policies or ()])
    return sorted(ids)


def valid_policies(
    token: ACLToken, roles: Iterable[ACLRole], linked: Iterable[ACLPolicy], datacenter: str
) -> list[ACLPolicy]:
    """Returns the `linked` policies and those for all identities, as far as they are valid here."""
    policies = list(linked)
    owners: list[ACLToken | ACLRole] = [token, *roles]
    for owner in owners:
        policies += synthetic_policies(owner)
    return valid_in(policies, datacenter)


def synthetic_policies(owner: ACLToken | ACLRole) -> list[ACLPolicy]:
    """Returns the policies for the identities and templates of a token or role, in all datacenters."""
    policies = list(map(service_policy, owner.service_identities or ()))
    policies += map(node_policy, owner.node_identities or ())
    for templated in owner.templated_policies or ():
        with suppress(DomainError):  # a template of a later version grants nothing here
            policies.append(render_template(templated))
    return policies


def valid_in(policies: Iterable[ACLPolicy], datacenter: str) -> list[ACLPolicy]:
    """Returns the policies that are valid in this datacenter."""
    return [row for row in policies if not row.datacenters or datacenter in row.datacenters]
