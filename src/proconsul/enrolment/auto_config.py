"""Enrols a client that shows a JWT in place of an invitation (agent/consul/auto_config_endpoint.go).

The client gets a token here, and with that token a certificate from `AutoEncrypt.Sign`.

Unlike in Consul, the name of a server or of another living node is refused. A node proves that it is the same
one with its earlier token, and keeps that token. Without ACLs, only its node ID is compared, and the servers
also need `auto_encrypt.allow_tls`. A JWT alone never gets a token to which permissions were added.

Consul's clients do not receive `default_intention_policy`, so they are refused if only that denies calls.
"""

import asyncio
import logging
import uuid

from proconsul.acl.auth.jwt_validator import JwtValidator
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.claims import MappedClaims
from proconsul.domain.base import raw_time
from proconsul.domain.enrolment.auto_config import (
    TOKEN_DESCRIPTION,
    AutoConfigRequest,
    ClientSettings,
    IntroRules,
    introduced_node,
)
from proconsul.domain.enrolment.machines import Site
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment.sites import Sites
from proconsul.rpc.filters import load_filter
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.state.table import TOKENS
from proconsul.util.address import host_port

log = logging.getLogger("proconsul.enrolment")


class AutoConfig:
    def __init__(self, context: ServerContext, sites: Sites, rules: IntroRules) -> None:
        """Raises `DomainError` if a key or URL in the rules is invalid."""
        self._context = context
        self._sites = sites
        self._rules = rules
        self._validator = JwtValidator(rules.jwt, context.spawn)
        self._lock = asyncio.Lock()

    async def enrol(self, request: AutoConfigRequest) -> ClientSettings:
        """Runs on the leader. Raises `ProconsulError`."""
        identity = await self._validator.verify(request.jwt, self._context.unix_ns() / 1e9)
        for assertion in self._rules.assertions_for(request.node):
            selector = await load_filter(assertion, MappedClaims)
            if not await run_steps(selector.select([identity.fields])):
                raise PermissionDeniedError(f"Failed JWT claim assertion: {assertion}")
        site = self._sites.local(request.node.lower())
        earlier = self._context.store.acl.token_by_secret(request.earlier_token).value
        secret = request.earlier_token if introduced_node(earlier) == request.node else ""
        needs_token = self._context.config.acl.enabled and not secret
        is_proven = bool(secret) and not request.node_id  # the clients of Consul send no node ID
        if any(
            row.is_server
            or (row.is_alive and not is_proven and (needs_token or row.node_id != request.node_id))
            for row in site.holders
        ):
            raise DomainError(f"another node is named {request.node}: choose another node_name")
        if needs_token:
            async with self._lock:
                secret = await self._token(request.node)
        log.info("configured a client: node=%s", request.node)
        return self._settings(site, secret)

    async def _token(self, node: str) -> str:
        """Returns the secret of a token with only the node's identity. It is created once."""
        context = self._context
        found: list[t.ACLToken] = []
        identities = [t.ACLNodeIdentity(node, context.datacenter)]

        def collect(token: t.ACLToken) -> bool:
            more = (token.policies, token.roles, token.service_identities, token.templated_policies)
            if token.node_identities == identities and introduced_node(token) and not any(more):
                found.append(token)
            return False

        await run_steps(context.store.acl.all(TOKENS, collect))
        if found:
            return found[0].secret_id
        token = t.ACLToken(
            accessor_id=str(uuid.uuid4()),
            secret_id=str(uuid.uuid4()),
            description=TOKEN_DESCRIPTION.format(node),
            node_identities=identities,
            local=True,
            raw_create_time=raw_time(context.unix_ns()),
        ).hashed()
        await context.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))
        return token.secret_id

    def _settings(self, site: Site, secret: str) -> ClientSettings:
        config = self._context.config
        acl = self._context.config.acl
        return ClientSettings(
            primary_datacenter=config.identity.primary_datacenter,
            retry_join=tuple(map(host_port, site.gossip_addresses)),
            encrypt=next(iter(site.gossip_keys), ""),
            encrypt_verify_incoming=config.lan.memberlist.verify_incoming,
            encrypt_verify_outgoing=config.lan.memberlist.verify_outgoing,
            verify_server_hostname=config.rpc_tls.verify_server_hostname,
            tls_min_version=config.rpc_tls.min_version,
            acl={
                "enabled": acl.enabled,
                "default_policy": acl.default_policy,
                "down_policy": acl.down_policy,
                "enable_key_list_policy": acl.enable_key_list_policy,
                "token_ttl": f"{acl.token_ttl_s:f}s",
                "policy_ttl": f"{acl.policy_ttl_s:f}s",
                "role_ttl": f"{acl.role_ttl_s:f}s",
            },
            default_intention_policy=acl.default_intention_policy,
            agent_token=secret,
        )
