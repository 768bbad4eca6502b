"""Gives certificates to services of the mesh, and tells who may connect to them.

The latter follows `agent/connect_auth.go`: intentions decide, then ACLs. Like there, it leaves the
client's trust domain to TLS, unless the datacenter has cluster peers, whose services must not pass for ours.
"""

from collections.abc import Awaitable, Callable

from proconsul.cluster.identity import Identity
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.enforce import ACLAuthorizationRequest, RemoteACLAuthorizationRequest
from proconsul.domain.errors import MissingPermissionError, UnknownMethodError
from proconsul.domain.mesh import requests as mr
from proconsul.domain.mesh.ca import spiffe
from proconsul.domain.mesh.ca.anchors import PERSON_SUFFIX, serial_tags
from proconsul.domain.mesh.call.access import (
    CalledSide,
    Caller,
    Decision,
    Enforcer,
    Policy,
    Reason,
    decide,
)
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.leaf import CachedLeaf, LeafManager
from proconsul.mesh.ca.leaf_request import LeafRequest
from proconsul.reads.agent_cache.cache import Cache, CacheMeta
from proconsul.reads.agent_cache.types import CA_ANCHORS, CA_ROOTS, INTENTION_MATCH
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal


class AuthorizeRequestError(ProconsulError):
    """The request is invalid. The text is Consul's, and the HTTP status is 400."""


class AgentConnect:
    """The mesh on this agent. `authorizer(token)` gives the permissions of a token."""

    def __init__(
        self,
        identity: Identity,
        cache: Cache,
        leaves: LeafManager,
        authorizer: Callable[[str], Awaitable[Authorizer]],
        rpc: RpcCaller,
        default_intention_policy: str = "",
    ) -> None:
        self._identity = identity
        self._cache = cache
        self.leaves = leaves
        self._authorizer = authorizer
        self._rpc = rpc
        self._default_policy = default_intention_policy
        self.entrance_token = ""
        """The last token with which an SSH entrance has read its roster. The agent regains it if lost."""

    async def leaf(
        self,
        service: str,
        datacenter: str,
        token: str,
        min_index: int,
        wait_s: float,
        *,
        renew: bool = False,
        person: str = "",
    ) -> CachedLeaf:
        """Returns a leaf with its key, for `service:write` or `dial`. Raises like `LeafManager.get`.

        An SSH entrance needs neither permission, and names the `person` for whom it calls.
        """
        request = LeafRequest(datacenter, service=service, token=token, person=person)
        await self._require_write(request)
        if renew:
            await self.leaves.renew(request)
        found = await self.leaves.get(request, min_index, wait_s)
        if min_index:  # it may have waited for minutes
            await self._require_write(request)
        return found

    async def _require_write(self, request: LeafRequest) -> None:
        """Raises `PermissionDeniedError`. For another datacenter, the servers there decide."""
        if request.person:
            # Only the servers know entrances. We cache nothing for a token that they have refused.
            await self._authorizer(request.token)
            allowed = True
        elif request.datacenter == self._identity.datacenter:
            authorizer = await self._authorizer(request.token)
            allowed = authorizer.service_write(request.service) or authorizer.dial(request.service)
        elif not self._identity.acls_enabled:
            allowed = True
        else:
            wanted = ACLAuthorizationRequest("service", request.service, "write")
            results = await self._rpc(
                methods.ACL_AUTHORIZE,
                RemoteACLAuthorizationRequest(
                    datacenter=request.datacenter, requests=[wanted], token=request.token
                ),
            )
            allowed = any(result.allow for result in results or ())
        if not allowed:
            raise MissingPermissionError("service:write", request.service)

    async def authorize(
        self, target: str, client_uri: str, token: str, serial: str = ""
    ) -> tuple[bool, str, CacheMeta]:
        """Returns whether the client may connect to `target`, the reason, and how fresh the response is.

        Raises `AuthorizeRequestError`, `PermissionDeniedError`, and errors of the servers.
        """
        if not target:
            raise AuthorizeRequestError("Target service must be specified")
        try:
            client = spiffe.parse(client_uri)
        except spiffe.SpiffeError:
            raise AuthorizeRequestError("ClientCertURI not a valid Connect identifier") from None
        if not isinstance(client, spiffe.SpiffeServiceId):
            raise AuthorizeRequestError("ClientCertURI not a valid Service identifier")
        (await self._authorizer(token)).require("service:write", target)
        found, meta = await self._intentions(target, token)
        if refusal := await self._refusal(client, found) or await self._revocation(serial):
            return False, refusal.reason, meta
        default_allows = self._default_policy == "allow"
        if not self._default_policy:
            default_allows = (await self._authorizer("")).intention_default_allow()
        decision = decide(
            Caller(client.service, client.datacenter, peer=""),
            CalledSide(target, self._identity.datacenter, Enforcer.OTHER),
            Policy.of_match(found, default_allows=default_allows).for_service(target),
        )
        return decision.is_allowed, self._explain(decision, client), meta

    def _explain(self, decision: Decision, client: spiffe.SpiffeServiceId) -> str:
        """Returns the reason for a decision. Where Consul has one, this is its text."""
        if decision.reason is Reason.REMOVED_DATACENTER:
            return f"The datacenter {client.datacenter} was removed from the federation"
        if decision.reason in (Reason.UNNAMED_BRANCH, Reason.NEEDS_ENVOY):
            return f"Only Envoy can verify callers from the branch {client.datacenter}"
        if decision.reason is Reason.UNNAMED_PERSON:
            return f"{client.service} is an identity of people, and no intention allows it by name"
        if (intention := decision.intention) is None:
            if self._default_policy:
                return "Default intention policy"
            return "Default behavior configured by ACLs"
        reason = f"Matched {'L7' if intention.permissions else 'L4'} intention: {intention.summary}"
        if condition := intention.unsupported_condition:
            return f"{reason}, which denies because {condition} is not supported"
        if intention.jwt:
            return f"{reason}, which denies because only Envoy can verify its JWT"
        return reason

    async def _refusal(
        self, client: spiffe.SpiffeServiceId, found: ixn.IndexedIntentionMatches
    ) -> Refusal | None:
        """Returns why no intention applies to the client, or None."""
        if found.has_peers:
            roots, _ = await self._cache.get(
                CA_ROOTS, DCSpecificRequest(datacenter=self._identity.datacenter)
            )
            if client.host.lower() not in roots.trust_domains:
                return Refusal("Only services of this cluster's trust domain may connect")
        if client.namespace != spiffe.DEFAULT_NAMESPACE:  # Consul's CA signs such IDs
            return Refusal("Only services of the namespace default may connect")
        return None

    async def _revocation(self, serial: str) -> Refusal | None:
        """Returns a refusal if the serial number of the client's leaf has an excluded marker."""
        if not (tags := serial_tags(serial)):
            return None
        request = DCSpecificRequest(datacenter=self._identity.datacenter)
        try:
            anchors, _ = await self._cache.get(CA_ANCHORS, request)
        except UnknownMethodError:
            return None
        excluded = [marker for marker in anchors.local_markers if marker.startswith(tags)]
        if any(marker.endswith(PERSON_SUFFIX) for marker in excluded):
            return Refusal("The certificate was issued to a person who was removed")
        if excluded:
            return Refusal(
                "The certificate was issued to a machine that is revoked, or has lost this name"
            )
        return None

    async def _intentions(
        self, target: str, token: str
    ) -> tuple[ixn.IndexedIntentionMatches, CacheMeta]:
        """Returns a response with one list: the intentions for `target`, of which the first match decides."""
        entries = [mr.IntentionMatchEntry(namespace=spiffe.DEFAULT_NAMESPACE, name=target)]
        request = mr.IntentionQueryRequest(
            datacenter=self._identity.datacenter,
            match=mr.IntentionQueryMatch(type=ixn.MATCH_DESTINATION, entries=entries),
            token=token,
            with_peers=True,
            with_datacenters=True,
            with_people=True,
        )
        found: ixn.IndexedIntentionMatches
        found, meta = await self._cache.get(INTENTION_MATCH, request)
        if len(found.matches or ()) != 1:
            raise ProconsulError("Internal error loading matches")
        return found, meta
