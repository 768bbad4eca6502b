"""What a token may change in the catalog (agent/consul/acl.go, `vetRegisterWithACL` and others).

A write needs permissions for its own rows *and* for all stored rows that it changes. These can differ,
because an ID may belong to another service, check or node than the request says. Consul 1.8 checks only some
of them. Without ACLs nothing is checked here, since some of these rules refuse for other reasons than
permissions.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from proconsul.acl.filtering import require
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.gateways import announces_server, gateway_denied, needs_existing_gateway
from proconsul.domain.acl.raw_envoy import RawSetting, authorize_raw_settings, raw_settings_of
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import (
    DomainError,
    MissingPermissionError,
    PermissionDeniedError,
    UnknownCheckError,
    UnknownServiceError,
)
from proconsul.domain.kv.session import SessionRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.kinds import (
    PROXY_CONFIG_GLOBAL,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
)
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.state.catalog.checks import session_checks
from proconsul.state.store import Store
from proconsul.util.gocase import go_lower


class CatalogPermissions:
    """The permissions of one caller who wants to change the catalog.

    Methods named `require_` raise `PermissionDeniedError`. Decisions are cached, because the checks of a
    registration repeat the same lookups. Do not keep an instance while the state may change.
    """

    def __init__(self, authorizer: Authorizer, context: ServerContext) -> None:
        self._authorizer = authorizer
        self._catalog = context.store.catalog
        self._entries = context.store.config_entries
        self._has_managed_ca = context.config.agent_ca.enabled
        self._nodes: dict[str, bool] = {}
        self._services: set[tuple[str, str]] = set()

    def may_write_node(self, name: str) -> bool:
        """Returns True if the caller may write the node. Its stored name may differ in case."""
        if name not in self._nodes:
            stored = self._catalog.node(name).value
            self._nodes[name] = self._authorizer.node_write(name) and (
                stored is None or stored.node == name or self._authorizer.node_write(stored.node)
            )
        return self._nodes[name]

    def require_service_name(self, node: str, name: str) -> None:
        """Requires permission to write the service with exactly this name on the node."""
        if (node, name) not in self._services:
            require(self._authorizer.on_node(node).service_write(name))
            self._services.add((node, name))

    def require_node(self, name: str, node_id: str) -> None:
        """Requires permission to write the node, and the node that has this ID now."""
        require(self.may_write_node(name), "node:write", name)
        holder = self._catalog.node_by_id(node_id).value if node_id else None
        require(holder is None or self._authorizer.node_write(holder.node))

    def require_service(self, node: str, service: c.NodeService) -> None:
        """Requires permission to write the service, and the service that has this ID now.

        A proxy receives the requests for its destination, so the caller must be allowed to write that, too.
        """
        names = [service.service]
        if service.kind == c.CONNECT_PROXY:
            names.append(service.proxy.destination_service_name)
        for name in names:
            self._authorizer.on_node(node).require("service:write", name)
        if self._has_managed_ca and announces_server(service):
            require(self.may_write_node(node), "node:write", node)
        # Queries ignore case, so an instance of `DB` gets requests for `db`, too.
        required = set(map(self._catalog.spelled, names))
        if (stored := self._catalog.instance(node, service.id)) is not None:
            required.add(stored.service)
        for name in required:
            self.require_service_name(node, name)
        is_restricted = needs_existing_gateway(
            service, node, self._authorizer, has_managed_ca=self._has_managed_ca
        )
        if is_restricted and not self._catalog.has_instance_of_kind(
            service.service, c.MESH_GATEWAY
        ):
            raise gateway_denied(service.service)
        approved = self._approved_settings(service, stored)
        authorize_raw_settings(self._authorizer, raw_settings_of(service.proxy), approved)

    def _approved_settings(
        self, service: c.NodeService, stored: c.NodeService | None
    ) -> Iterator[RawSetting]:
        """Yields the stored and the central raw settings, which agents send with the service's token."""
        if stored is not None:
            yield from raw_settings_of(stored.proxy)
        name = service.proxy.destination_service_name or service.service
        for key in ((PROXY_DEFAULTS, PROXY_CONFIG_GLOBAL), (SERVICE_DEFAULTS, name)):
            if entry := self._entries.get(*key).value:
                yield from entry.raw_envoy_settings()

    def require_check_id(self, node: str, check_id: str, service_id: str) -> None:
        """Requires permission to write the service or node whose check has this ID now.

        The check will belong to `service_id`. Some IDs are reserved for the node or for one service.
        """
        if c.is_reserved_check(check_id, service_id):
            require(self.may_write_node(node), "node:write", node)
        stored = self._catalog.check(node, check_id)
        if stored is None:
            return
        if stored.service_id:
            self.require_service_name(node, stored.service_name)
        else:
            require(self.may_write_node(stored.node))

    def require_session_name(self, check: c.HealthCheck) -> None:
        """Requires permission for the node's sessions if the check is tied to one.

        Only the writers of the check can then create a session of that name, so others could lose a lock.
        """
        if check.session_name:
            stored = self._catalog.node(check.node).value
            self._authorizer.require("session:write", stored.node if stored else check.node)


def authorize_register(
    request: c.RegisterRequest, authorizer: Authorizer, context: ServerContext
) -> None:
    """Requires permissions for all rows that a registration changes. `check` must be in `checks`."""
    if authorizer.is_unrestricted():
        return
    store = context.store
    writer = CatalogPermissions(authorizer, context)
    catalog = store.catalog
    node = catalog.node_row(request.node)
    if node is None or _changes_node(request, node):
        writer.require_node(request.node, request.id)
    if request.service is not None:
        writer.require_service(request.node, request.service)
    authorized = {go_lower(request.service.id)} if request.service is not None else set()
    for check in request.checks or ():
        if check.node != request.node:
            raise RequestError(
                f"Node '{check.node}' for check '{check.check_id}' doesn't match register request "
                f"node '{request.node}'"
            )
        # Agents report results like this when a service's token is gone. `node:write` gains nothing by it,
        # since it may delete the check or the service.
        is_report = request.skip_node_update and request.service is None
        if is_report and writer.may_write_node(check.node) and _changes_only_result(check, store):
            continue
        writer.require_check_id(check.node, check.check_id, check.service_id)
        writer.require_session_name(check)
        if not check.service_id:
            require(writer.may_write_node(check.node), "node:write", check.node)
        elif (service_id := go_lower(check.service_id)) not in authorized:
            service = catalog.instance(check.node, check.service_id)
            if service is None:
                unknown = UnknownServiceError(f"'{check.service_id}' for check '{check.check_id}'")
                raise _missing(unknown, request.node, authorizer)
            writer.require_service_name(check.node, service.service)
            authorized.add(service_id)


async def authorize_session_checks(
    request: SessionRequest, authorizer: Authorizer, context: ServerContext
) -> None:
    """Requires permission to write the checks that a new session makes pass. Raises Raft's errors, too."""
    if authorizer.is_unrestricted() or not request.session.name:
        return
    await context.settled(MessageType.SESSION, request)
    for check in session_checks(context.store.tables, request.session):
        if check.service_id:
            authorizer.on_node(check.node).require("service:write", check.service_name)
        else:
            authorizer.require("node:write", check.node)


def authorize_deregister(
    request: c.DeregisterRequest, authorizer: Authorizer, context: ServerContext
) -> None:
    """Requires permission to write the node, or the service or check that is removed."""
    writer = CatalogPermissions(authorizer, context)
    store = context.store
    if authorizer.is_unrestricted() or writer.may_write_node(request.node):
        return
    if request.service_id:
        service = store.catalog.instance(request.node, request.service_id)
        if service is None:
            raise _missing(UnknownServiceError(f"'{request.service_id}'"), request.node, authorizer)
        writer.require_service_name(request.node, service.service)
    elif request.check_id:
        check = store.catalog.check(request.node, request.check_id)
        if check is None:
            raise _missing(UnknownCheckError(f"'{request.check_id}'"), request.node, authorizer)
        require(bool(check.service_id))
        writer.require_service_name(request.node, check.service_name)
    else:
        raise MissingPermissionError("node:write", request.node)


def _missing(unknown: DomainError, node: str, authorizer: Authorizer) -> Exception:
    """Tells only callers who could register the ID that it does not exist."""
    may_know = authorizer.service_write_any() or authorizer.node_write(node)
    return unknown if may_know else PermissionDeniedError()


def _changes_only_result(check: c.HealthCheck, store: Store) -> bool:
    """Returns True if the check exists, and at most its status and output change."""
    stored = store.catalog.check(check.node, check.check_id)
    # The state sets the last four itself.
    ignored = ("status", "output", "service_name", "service_tags", "create_index", "modify_index")
    return stored is not None and stored == replace(
        check, **{name: getattr(stored, name) for name in ignored}
    )


def _changes_node(request: c.RegisterRequest, node: c.Node) -> bool:
    """Returns True if the node changes. Agents repeat it with every service, which needs no permission."""
    if request.skip_node_update:
        return False
    given = (
        request.id,
        request.node,
        request.address,
        request.datacenter,
        request.locality or None,
    )
    maps = (request.tagged_addresses or {}, request.node_meta or {})
    known = (node.id, node.node, node.address, node.datacenter, node.locality or None)
    return given != known or maps != (node.tagged_addresses or {}, node.meta or {})
