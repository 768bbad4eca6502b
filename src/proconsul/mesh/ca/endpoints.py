"""`ConnectCA` and `AutoEncrypt` (agent/consul/connect_ca_endpoint.go, auto_encrypt_endpoint.go).

This module checks permissions. The CA itself is in `authority`, and leaf certificates are in `signing`.
"""

import hmac
import logging
from copy import replace
from functools import partial

from proconsul.acl.filtering import require
from proconsul.acl.resolver import TokenResolver
from proconsul.domain import options as o
from proconsul.domain.acl.gateways import require_gateway_certificate
from proconsul.domain.enrolment.auto_config import introduced_node
from proconsul.domain.errors import ConnectDisabledError, PermissionDeniedError
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import GATEWAY_NAME, MeshAnchors
from proconsul.domain.mesh.ca.spiffe import AgentId, GatewayId, SpiffeServiceId
from proconsul.domain.system_metadata import SERVER_TOKEN
from proconsul.mesh.ca.anchors import AnchorView, copy_for_branch
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.branch import run_outside_primary
from proconsul.mesh.ca.early_pruning import prune_early_forever
from proconsul.mesh.ca.handover import hand_over_forever
from proconsul.mesh.ca.leaf_holders import list_addresses, note_holder, reap_holders_forever
from proconsul.mesh.ca.people import PersonalLeaves
from proconsul.mesh.ca.primary import sign_with_root
from proconsul.mesh.ca.provider import CaError
from proconsul.mesh.ca.recorded import record_roots_forever
from proconsul.mesh.ca.renewal import renew_root_forever, root_warnings
from proconsul.mesh.ca.requesters import attribute, publish_revoked_forever, record_leaf
from proconsul.mesh.ca.secondary import SecondaryCa
from proconsul.mesh.ca.signing import CheckedRequest, LeafSigner, PersonalLimits
from proconsul.mesh.ca.suspects import replace_suspects_forever
from proconsul.mesh.ca.trust import trust_mesh_roots
from proconsul.mesh.ca.vault_upkeep import maintain_keys, renew_tokens, repeat
from proconsul.net.tls_config import TlsContexts
from proconsul.pki.certificates import CertificateError
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.server.acl.entrances import require_entrance
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, read
from proconsul.server.subsystem import Subsystem, Work

log = logging.getLogger("proconsul.connect.ca")

NOT_PRIMARY = "not the primary datacenter"
AUTO_ENCRYPT_OFF = "AutoEncrypt.AllowTLS must be enabled in order to use this endpoint"


class ConnectCa:
    """Signs for services, agents and other datacenters, and changes the settings of the CA."""

    def __init__(
        self,
        context: ServerContext,
        authority: CertificateAuthority,
        signer: LeafSigner,
        resolver: TokenResolver,
    ) -> None:
        self._context = context
        self._authority = authority
        self._signer = signer
        self._anchors = AnchorView(context)
        self.people = PersonalLeaves(context, resolver, self._anchors)

    def _enabled(self) -> None:
        if not self._context.config.connect.enabled:
            raise ConnectDisabledError

    async def roots(self, request: o.DCSpecificRequest, _call: Call) -> ca.IndexedCARoots:
        """Returns the root certificates, without keys, and the trust domain."""
        self._enabled()

        def build(
            found: tuple[list[ca.CARoot], ca.CAConfiguration | None],
        ) -> ca.IndexedCARoots:
            roots, config = found
            active = next((r.id for r in roots if r.active), "")
            domain = trust_domain(config.cluster_id) if config is not None else ""
            public = [_public(root) for root in roots]
            return ca.IndexedCARoots(active_root_id=active, trust_domain=domain, roots=public)

        return await read(
            self._context, request, self._context.store.connect.roots_and_config, build
        )

    async def anchors(self, request: o.DCSpecificRequest, call: Call) -> MeshAnchors:
        """Returns what our proxies trust."""
        self._enabled()
        view = self._anchors
        query = view.blocking_query if request.min_query_index else view.query
        if call.branch:
            build = partial(copy_for_branch, frozenset(request.known_branches or ()))
            return await read(self._context, request, query, build, until_changed=True)
        return await read(self._context, request, query, lambda found: found)

    async def get_configuration(
        self, _request: o.DCSpecificRequest, call: Call
    ) -> ca.CAConfiguration:
        self._enabled()
        call.authorizer.require("operator:write")
        return self._authority.config or ca.CAConfiguration()

    async def set_configuration(self, request: ca.CARequest, call: Call) -> None:
        self._enabled()
        call.authorizer.require("operator:write")
        if request.config is None:
            raise RequestError("CA configuration is missing in the request")
        await self._authority.update_configuration(request.config)

    async def sign(self, request: ca.CASignRequest, call: Call) -> ca.IssuedCert:
        self._enabled()
        if request.person:
            return await self._sign_for_entrance(request, request.person)
        authorizer = call.authorizer
        # This precedes the work of reading the request.
        require(authorizer.writes_anything() or authorizer.dial_any())
        personal = await self.people.token_of(request.token, authorizer)
        checked = await self._signer.check(request.csr)
        identity = checked.identity
        name = ""
        if isinstance(identity, SpiffeServiceId):
            name = identity.service
            if not (personal and authorizer.dial(name)):
                authorizer.for_certificates().require("service:write", name)
        elif isinstance(identity, AgentId):
            authorizer.require("node:write", identity.agent)
        elif isinstance(identity, GatewayId):
            require_gateway_certificate(
                authorizer, has_managed_ca=self._context.config.agent_ca.enabled
            )
            name = GATEWAY_NAME
        elif self._context.config.acl.enabled:  # Consul accepts any token with `acl:write`
            of_servers = self._context.store.metadata.row(SERVER_TOKEN).value
            shown = request.token.encode(errors="replace")
            require(bool(of_servers) and hmac.compare_digest(of_servers.encode(), shown))
        person = await self.people.record(personal, name) if personal and name else None
        return await self._issue(request, checked, name, person)

    async def _sign_for_entrance(self, request: ca.CASignRequest, person: str) -> ca.IssuedCert:
        require_entrance(self._context, request.token)
        checked = await self._signer.check(request.csr)
        if not isinstance(checked.identity, SpiffeServiceId):
            raise PermissionDeniedError("an SSH entrance gets only the certificates of people")
        name = checked.identity.service
        limits = await self.people.record_entrant(person, name)
        return await self._issue(request, checked, name, limits)

    async def _issue(
        self,
        request: ca.CASignRequest,
        checked: CheckedRequest,
        name: str,
        person: PersonalLimits | None,
    ) -> ca.IssuedCert:
        """Signs a permitted request. `name` is that of its service or gateway, if it is for one."""
        markers = await record_leaf(self._context, request, name) if name else ()
        leaf = await self._signer.sign(checked, markers, person)
        if isinstance(checked.identity, SpiffeServiceId):
            usual_ns = self._authority.provider().config.leaf_ttl_ns if person else 0
            await note_holder(self._context, request, leaf, usual_ns)
        return leaf

    async def sign_intermediate(self, request: ca.CASignRequest, call: Call) -> str:
        self._enabled()
        if not self._authority.is_primary:
            raise RequestError(NOT_PRIMARY)
        call.authorizer.require("operator:write")
        requester = request.requester
        holder = self._context.membership.roles.holder(requester.datacenter) if requester else ""
        signed = await self._authority.provider().sign_intermediate(request.csr, holder)
        log.info("signed the intermediate CA certificate of another datacenter")
        return signed


def _public(root: ca.CARoot) -> ca.CARoot:
    """Returns the root without its key. Each PEM ends with a newline, because clients concatenate them."""
    first, *others = (
        pem.removesuffix("\n") + "\n" for pem in (root.root_cert, *(root.intermediate_certs or ()))
    )
    chain = others or root.intermediate_certs
    return replace(root, root_cert=first, intermediate_certs=chain, signing_key="", signing_cert="")


async def _initialize(authority: CertificateAuthority) -> None:
    """Initializes the CA. A wrong key is only logged, because correcting it needs a leader."""
    try:
        await authority.initialize_primary()
    except (CaError, CertificateError) as error:
        log.error(
            "Failed to initialize Connect CA: %s. It signs nothing until `connect ca set-config` "
            "gives it a valid key",
            error,
        )


def trust_domain(cluster_id: str) -> str:
    """Returns `<cluster id>.consul`, whatever the setting `domain` is: existing SPIFFE IDs contain it."""
    return f"{cluster_id}.consul" if cluster_id else ""


class AutoEncryptEndpoints:
    """Gives agents their first certificate. Every server answers, and lets the leader sign."""

    def __init__(self, context: ServerContext, tls: TlsContexts | None) -> None:
        self._context = context
        self._tls = tls

    async def sign(self, request: ca.CASignRequest, _call: Call) -> ca.SignedResponse:
        context = self._context
        config = self._context.config
        if not context.config.connect.enabled:
            raise ConnectDisabledError
        node = ""
        if not config.auto_encrypt.allow_tls:
            if not config.auto_config.rules:
                raise RequestError(AUTO_ENCRYPT_OFF)
            token = context.store.acl.token_by_secret(request.token).value
            if not (node := introduced_node(token)):
                raise RequestError(f"{AUTO_ENCRYPT_OFF} without a token from auto_config")
        if request.datacenter not in ("", context.datacenter):
            raise RequestError(
                f"mismatched datacenter (client_dc='{request.datacenter[:64]}'"
                f" server_dc='{context.datacenter}'); check client has same datacenter set as servers"
            )
        roots = await context.call(
            methods.CONNECT_CA_ROOTS, o.DCSpecificRequest(datacenter=context.datacenter)
        )
        request = replace(request, requester=ca.Requester(context.datacenter))
        issued = await context.call(methods.CONNECT_CA_SIGN, request)
        if not issued.agent_uri:  # callers of this method need no certificate of their own
            raise RequestError(
                "SPIFFE ID in CSR must be an agent ID: services get certificates from their agent"
            )
        require(not node or issued.agent == node)
        return ca.SignedResponse(
            issued_cert=issued,
            connect_ca_roots=roots,
            manual_ca_roots=list(self._tls.agent_cas) or None if self._tls is not None else None,
            verify_server_hostname=config.rpc_tls.verify_server_hostname,
        )


def certificate_authority(
    context: ServerContext, tls: TlsContexts | None, resolver: TokenResolver
) -> Subsystem:
    """All of `ConnectCA` and `AutoEncrypt`. The leader keeps the certificates of the CA valid."""
    authority = CertificateAuthority(context)
    ca = ConnectCa(context, authority, LeafSigner(authority), resolver)
    by_sender = partial(attribute, context)
    endpoints = [
        Endpoint(methods.CONNECT_CA_ANCHORS, Cost.POINT, ca.anchors, needs_token=False),
        Endpoint(methods.CONNECT_CA_LEAF_HOLDERS, Cost.ROWS, partial(list_addresses, context)),
        Endpoint(methods.CONNECT_CA_ROOTS, Cost.POINT, ca.roots, needs_token=False),
        Endpoint(methods.CONNECT_CA_CONFIGURATION_GET, Cost.POINT, ca.get_configuration),
        Endpoint(methods.CONNECT_CA_CONFIGURATION_SET, Cost.WRITE, ca.set_configuration),
        Endpoint(methods.CONNECT_CA_SIGN, Cost.SIGNING, ca.sign, attribute=by_sender),
        Endpoint(
            methods.CONNECT_CA_SIGN_INTERMEDIATE,
            Cost.SIGNING,
            ca.sign_intermediate,
            attribute=by_sender,
        ),
        Endpoint(methods.PEOPLE_CERTIFIED, Cost.ROWS, ca.people.certified, needs_token=False),
        Endpoint(methods.AUTO_ENCRYPT_SIGN, Cost.SIGNING, AutoEncryptEndpoints(context, tls).sign),
    ]
    if not context.config.connect.enabled:
        return Subsystem(endpoints)
    secondary = SecondaryCa(authority)
    hand_over = partial(hand_over_forever, authority)

    async def prepare() -> None:
        if authority.is_primary:
            await _initialize(authority)

    loops: dict[str, Work] = {}
    if (
        context.config.auto_encrypt.allow_tls or context.config.auto_config.rules
    ) and tls is not None:
        loops["auto-encrypt"] = partial(trust_mesh_roots, context.store, tls)
    routines: dict[str, Work] = {
        "ca-pruning": authority.prune_forever,
        "ca-suspects": partial(replace_suspects_forever, context),
        "ca-vault-tokens": partial(repeat, authority, renew_tokens),
        "ca-vault-keys": partial(repeat, authority, maintain_keys),
    }
    if context.config.agent_ca.enabled:
        routines["ca-record"] = partial(record_roots_forever, authority)
        routines["ca-early-pruning"] = partial(prune_early_forever, authority)
        routines["ca-leaf-holders"] = partial(reap_holders_forever, context)
        routines["ca-revoked"] = partial(publish_revoked_forever, context)
        routines["ca-removed-people"] = ca.people.close_removed_forever
    return Subsystem(
        endpoints,
        prepare=prepare,
        leader_routines=routines,
        primary_routines={
            "ca-renewal": partial(renew_root_forever, authority),
            "ca-handover": partial(hand_over, partial(sign_with_root, authority)),
        },
        secondary_routines={"ca": partial(run_outside_primary, authority, secondary)},
        loops=loops,
        replicators={"ca-roots": secondary.replicator},
        findings=partial(root_warnings, authority),
    )
