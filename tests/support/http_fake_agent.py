"""An agent in memory: enough behind the HTTP interface to test it."""

import asyncio
from copy import replace
from types import SimpleNamespace
from typing import Any

from proconsul.agent.local_state import LocalState, LocalStateError
from proconsul.domain.acl.authorizer import NOBODY, AllowAll, Authorizer
from proconsul.domain.base import raw_time
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.definitions import UnknownIdError
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import DomainError, NoPathToDatacenterError
from proconsul.domain.federation import states as f
from proconsul.domain.kv import types as kv
from proconsul.federation.status.status_report import FederationStatus
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.telemetry.metrics import Metrics

META = {"index": 7, "known_leader": True}


class FakeAgent:
    """Plays all parts of an agent that HTTP handlers use, but for the local state, which is real."""

    def __init__(self, *, immediate: bool = True) -> None:
        self.metrics = Metrics()
        self.immediate = immediate
        self.entries: dict[str, kv.DirEntry] = {}
        self.index = 7
        self.changed = asyncio.Event()
        self.calls: list[tuple[str, Any]] = []
        self.responses: dict[str, Any] = {}
        self.local = LocalState("n1", 0)
        self.access = self.guarded = self.membership = self
        self.registrations = SimpleNamespace(
            runner=SimpleNamespace(spec=lambda _id: None),
            exposed=SimpleNamespace(port=lambda _id: 0),
        )
        self.cancelled = 0

    def try_rpc(self, method: Method, request: Any) -> Any | None:
        if (
            not self.immediate
            or method not in {methods.KVS_GET, methods.KVS_LIST}
            or request.min_query_index
        ):
            return None
        return self._response(method, request)

    async def rpc(self, method: Method, request: Any) -> Any:
        try:
            while getattr(request, "min_query_index", 0) >= self.index:
                await self.changed.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        return self._response(method, request)

    def _response(self, method: Method, request: Any) -> Any:
        self.calls.append((method, request))
        if getattr(request, "datacenter", "") == "nope":
            raise NoPathToDatacenterError
        if method == methods.KVS_GET:
            found = self.entries.get(request.key)
            return kv.IndexedDirEntries(entries=[found] if found else None, **self._meta())
        if method == methods.KVS_LIST:
            found = [e for k, e in sorted(self.entries.items()) if k.startswith(request.key)]
            return kv.IndexedDirEntries(entries=found or None, **self._meta())
        if method == methods.KVS_LIST_KEYS:
            keys = [k for k in sorted(self.entries) if k.startswith(request.prefix)]
            return kv.IndexedKeyList(keys=keys or None, **self._meta())
        if method == methods.KVS_APPLY:
            return self._apply(request)
        response = self.responses[method]
        if isinstance(response, Exception):
            raise response
        return response

    async def require_agent_write(self, _token: str) -> None:
        pass

    def _meta(self) -> dict[str, Any]:
        return {"index": self.index, "known_leader": True}

    def _apply(self, request: kv.KVSRequest) -> bool:
        entry = request.dir_ent
        old = self.entries.get(entry.key)
        at = old.modify_index if old else 0
        if request.op in {kv.KV_CAS, kv.KV_DELETE_CAS} and entry.modify_index != at:
            return False
        self.index += 1
        if request.op in {kv.KV_DELETE, kv.KV_DELETE_CAS}:
            self.entries.pop(entry.key, None)
        elif request.op == kv.KV_DELETE_TREE:
            self.entries = {k: e for k, e in self.entries.items() if not k.startswith(entry.key)}
        else:
            self.entries[entry.key] = replace(
                entry, create_index=old.create_index if old else self.index, modify_index=self.index
            )
        self.changed.set()
        self.changed = asyncio.Event()
        return True

    async def self_info(self, token: str) -> Any:
        return {"Config": {"NodeName": "n1"}, "Member": (await self.members(False, token))[0][0]}

    async def members(self, wan: bool, token: str) -> Any:
        name = "n1.dc1" if wan else "n1"
        return [
            SimpleNamespace(
                name=name, address=("127.0.0.1", 8301), tags={"role": "consul", "dc": "dc1"},
                status=1, protocol_min=1, protocol_max=5, protocol_cur=2,
                delegate_min=2, delegate_max=5, delegate_cur=4,
            )
        ], False  # fmt: skip

    async def services(self, token: str) -> Any:
        return self.local.services(), False

    async def reads_node(self, token: str) -> bool:
        return token != "narrow"

    async def visible_service(self, token: str, service_id: str) -> Any:
        return self.local.service(service_id)

    async def services_named(self, token: str, name: str) -> Any:
        return [
            service
            for _, service in sorted(self.local.services().items())
            if service.service == name
        ]

    async def checks(self, token: str) -> Any:
        return self.local.checks(), False

    async def add_service(self, definition: Any, **how: Any) -> None:
        self.calls.append(("add_service", (definition, how)))
        self.local.add_service(definition.service)

    async def remove_service(self, service_id: str, token: str) -> None:
        try:
            self.local.remove_service(service_id)
        except LocalStateError as error:
            raise UnknownIdError(str(error)) from None

    async def add_check(self, definition: Any, token: str) -> None:
        self.local.add_check(definition.health_check("n1"), now=0)

    async def remove_check(self, check_id: str, token: str) -> None:
        self.local.remove_check(check_id)

    async def update_ttl(self, check_id: str, status: str, output: str, token: str) -> None:
        if self.local.check(check_id) is None:
            raise DomainError(f'CheckID "{check_id}" does not have associated TTL')
        self.local.update_check(check_id, status, output, 0)

    async def begin_maintenance(self, service_id: str | None, reason: str, token: str) -> None:
        if service_id is not None and self.local.service(service_id) is None:
            raise UnknownIdError(f'No service registered with ID "{service_id}"')
        self.calls.append(("begin_maintenance", (service_id, reason)))

    async def end_maintenance(self, service_id: str | None, token: str) -> None:
        self.calls.append(("end_maintenance", service_id))

    async def join(self, address: str, wan: bool, token: str) -> None:
        self.calls.append(("join", (address, wan)))

    async def leave(self, token: str) -> None:
        self.calls.append(("leave", token))

    async def force_leave(
        self, node: str, prune: bool, token: str, *, wan_only: bool = False
    ) -> None:
        self.calls.append(("force_leave", (node, prune, wan_only)))
        raise DomainError(f"agent: No node found with name '{node}'")

    async def reload(self, token: str) -> None:
        self.calls.append(("reload", token))

    def has_been_valid(self, token: str) -> bool:
        return token != "bad"

    def known(self, token: str) -> Authorizer | None:
        return NOBODY if token == "nobody" else None

    def is_secret(self, _word: str) -> bool:
        return False

    def accessor(self, token: str) -> str:
        return ""

    async def authorizer(self, token: str) -> Authorizer:
        if token == "bad":
            raise remote_error("ACL not found")
        return NOBODY if token == "nobody" else AllowAll()

    async def federation_status(self, token: str) -> Any:
        return FederationStatus(
            node="s1",
            datacenter="dc1",
            datacenters=(),
            probes=(),
            findings=(),
            primary_datacenter="dc1",
            leader=True,
            healthy=True,
            route="",
        )


def web_instance(tags: list[str] | None = None, status: str = "passing") -> c.CheckServiceNode:
    """One instance of `web`, as a query gives it."""
    return c.CheckServiceNode(
        node=c.Node(node="n1", address="1.1.1.1", datacenter="dc1", create_index=5, modify_index=5),
        service=c.NodeService(
            id="web", service="web", port=80, tags=tags, weights=c.DEFAULT_WEIGHTS,
            create_index=5, modify_index=5,
        ),
        checks=[
            c.HealthCheck(
                node="n1", check_id="c", name="c", status=status, create_index=5, modify_index=5
            )
        ],
    )  # fmt: skip


def dc1_state() -> f.FederationState:
    return f.FederationState(
        datacenter="dc1", raw_updated_at=raw_time(1_700_000_000_000_000_005),
        primary_modify_index=3, create_index=3, modify_index=3,
    )  # fmt: skip
