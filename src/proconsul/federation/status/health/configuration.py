"""Finds weak points in a configuration whose calls work today."""

from collections.abc import Collection, Iterator
from functools import lru_cache

from proconsul.config import tls
from proconsul.domain.acl.claims import lacks_audiences
from proconsul.domain.acl.parsing import may_be_garbled, parse_rules
from proconsul.domain.acl.rules import RulesError, Syntax
from proconsul.domain.diagnosis.causes import access, health
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.enrolment.invitations import OPEN
from proconsul.domain.federation.states import exposed
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.enrolment.invitations import USUAL_SERVERS, invitations_to, summarize
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.state.table import AUTH_METHODS, POLICIES, TOKENS
from proconsul.util.listing import some_names


def unknown_sources(context: ServerContext, routed: Collection[str]) -> list[Finding]:
    """Returns a finding if intentions name datacenters that have neither joined nor an open invitation.

    `routed` are the datacenters with a known server. Only the primary knows all others and the invitations.
    The finding names no service, because the reader may lack the permission to see it.
    """
    if context.datacenter != context.config.identity.primary_datacenter:
        return []
    named = set(context.store.intentions.named_datacenters())
    joined = {state.datacenter for state in context.store.federation.all().value}

    def is_expected(name: str) -> bool:
        statuses = (summarize(context, row).status for row in invitations_to(context, name))
        return bool(context.membership.current.members(name)) or OPEN in statuses

    others = named - {ALL_BRANCHES, context.datacenter, *routed, *joined}
    if not (unknown := sorted(name for name in others if not is_expected(name))):
        return []
    reason = (
        f"intentions name services in {some_names(unknown)}, but no such datacenter is a member or"
        " invited"
    )
    return [health.INTENTION_DATACENTER.found(reason, datacenter=context.datacenter)]


def open_settings(context: ServerContext) -> Iterator[Finding]:
    """Yields the settings by which this server admits more than its ACLs suggest."""
    config = context.config
    here = context.datacenter
    node = config.identity.node_name
    if tls.has_open_server_port(config):
        reason = f"on {node}, {tls.OPEN_SERVER_PORT}"
        yield access.SERVER_PORT_OPEN.found(reason, datacenter=here, node=node)
    rules = config.auto_config.rules
    if rules and rules.jwt.accepts_any_audience:
        reason = f"auto_config on {node} has oidc_discovery_url, but no bound_audiences"
        yield access.ANY_AUDIENCE.found(reason, datacenter=here, node=node)


def open_auth_methods(context: ServerContext) -> Iterator[Finding]:
    """Names no method, because the reader may lack the permission to see it."""
    methods = AUTH_METHODS.rows(context.store.tables).values()
    if count := sum(map(lacks_audiences, methods)):
        reason = (
            f"{count} of the auth methods in {context.datacenter} use discovery without BoundAudiences,"
            " so a JWT for any other program logs in"
        )
        yield access.ANY_AUDIENCE.found(reason, datacenter=context.datacenter)


async def garbled_rules(context: ServerContext, *, with_tokens: bool) -> list[Finding]:
    """Names only IDs, because the reader may lack the permission to see more.

    `with_tokens` includes the rules of legacy tokens, which takes a scan of all tokens.
    """
    tables = context.store.tables
    suspects = [
        (f"policy {row.id}", row.rules, Syntax(row.syntax))
        for row in POLICIES.rows(tables).values()
        if may_be_garbled(row.rules)
    ]
    if with_tokens:
        suspects += [
            (f"legacy token {row.accessor_id}", row.rules, Syntax.LEGACY)
            for row in TOKENS.rows(tables).values()
            if row.rules and may_be_garbled(row.rules)
        ]
    owners = [
        owner for owner, rules, syntax in suspects if await compute(_is_garbled, rules, syntax)
    ]
    if not owners:
        return []
    reason = f"the rules of {some_names(sorted(owners))} have a name that is not UTF-8"
    return [access.GARBLED_RULES.found(reason, datacenter=context.datacenter)]


@lru_cache(64)
def _is_garbled(rules: str, syntax: Syntax) -> bool:
    try:
        return bool(parse_rules(rules, syntax).garbled)
    except RulesError:
        return True


def single_gateway(context: ServerContext, server_count: int) -> Iterator[Finding]:
    """Yields a note if the primary or the only relay has redundant servers, but one machine with a gateway.

    With fewer servers, the datacenter is not meant to survive the loss of a machine.
    """
    here = context.datacenter
    topology = context.membership.roles.topology
    is_hub = here == context.config.identity.primary_datacenter or topology.relays == (here,)
    if not (is_hub and topology.spokes and server_count >= USUAL_SERVERS):
        return
    nodes = {row.node.node for row in exposed(context.store.catalog.mesh_gateways().value)}
    if len(nodes) == 1:
        (node,) = nodes
        reason = (
            f"{here} has {server_count} servers, but only {node} runs a gateway for them. Without that"
            f" machine, all other sites are cut off from {here}"
        )
        yield health.SINGLE_GATEWAY.found(reason, datacenter=here)
