"""After any history, proxies that followed it have what new ones compute with their own tokens.

See docs/design/envoy.md.
"""

from itertools import product

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.mesh.config_entries import kinds as k
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import intentions_of, merged
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.domain.mesh.virtual_ips import AddressOwner, ServiceVirtualIP
from proconsul.mesh.virtual_ips import allocation
from proconsul.runtime.scope import TaskScope
from proconsul.state.store import Store
from proconsul.state.virtual_ips import find
from proconsul.util.steps import run_to_completion
from tests.property.wake_commands import IDS, Command, commands, of, rows, some
from tests.support.mesh_in_memory import READS_ALL, MeshInMemory, settle, sidecar

_UNREGISTERED = "far"
_NAMES = ("web", "db", "Web", "*", _UNREGISTERED)
_NARROW = READS_ALL + ' node "n1" { policy = "deny" } service "db-proxy" { policy = "deny" }'
_PROXIES = (
    sidecar("web"),
    sidecar("db"),
    sidecar("api", "web", "db"),
    c.NodeService(c.MESH_GATEWAY, id="mesh", service="mesh", port=8443),
    c.NodeService(c.TERMINATING_GATEWAY, id="out", service="gw", port=8444),
    c.NodeService(c.INGRESS_GATEWAY, id="in", service="gw2", port=8445),
)
_IDS = [proxy.id for proxy in _PROXIES]
# fmt: off
_INTENTIONS = rows(
    ConfigEntryRequest, op=(k.UPSERT, k.UPSERT, k.DELETE), datacenter="dc1",
    entry=rows(k.ServiceIntentionsConfigEntry, kind=k.SERVICE_INTENTIONS, name=_NAMES,
               sources=some(rows(k.SourceIntention, name=_NAMES, action=("allow", "allow", "deny")), 3)))
_ADDRESSES = rows(ServiceVirtualIP, service=rows(AddressOwner, service_name=rows(c.ServiceName, name=_NAMES)),
                  manual_ips=(None, ["10.96.0.1"], ["10.96.0.2"]))
_INSTANCES = rows(c.RegisterRequest, node=("n1", "n2"), address=("10.0.0.1", "10.0.0.2"),
                  service=rows(sidecar, service=_NAMES[:3], proxy_id=("s1", "s2"), port=(1, 2)))
_ROWS = rows(ixn.IntentionRequest, op="create", intention=rows(
    ixn.Intention, id=IDS, source_name=_NAMES, destination_name=_NAMES, source_namespace="default",
    destination_namespace="default", action="allow"))
_STEPS = st.one_of(
    st.tuples(st.just(Type.INTENTION), _ROWS),
    commands(Type.REGISTER, Type.DEREGISTER, Type.TXN, Type.CONFIG_ENTRY, Type.INTENTION),
    st.tuples(st.just(Type.REGISTER), _INSTANCES),
    st.tuples(st.just(Type.SERVICE_INTENTIONS), _INTENTIONS),
    st.tuples(st.just(Type.UPDATE_VIRTUAL_IP), _ADDRESSES),
    st.tuples(st.just(Type.ACL_TOKEN_SET), st.tuples(of(*_IDS), of("all", "varying"))),
    of((Type.ACL_POLICY_SET, READS_ALL), (Type.ACL_POLICY_SET, _NARROW), (None, "restore"),
       (Type.INTENTION, ixn.IntentionRequest(op=ixn.DELETE_ALL))),
)
# fmt: on


def _apply(mesh: MeshInMemory, step: Command) -> None:
    match step:
        case Type.ACL_TOKEN_SET, (secret, policy):
            mesh.set_token(secret, policy)
        case Type.ACL_POLICY_SET, rules:
            mesh.set_policy("varying", rules)
        case _, "restore":
            fsm = mesh.http.context.fsm
            fsm.restore([b"".join(fsm.snapshot())])
        case _:
            mesh.apply(*step)


def _check_index_of_intentions(store: Store) -> None:
    stored = store.intentions.stored().value
    sources = [source for entry in stored.entries for source in intentions_of(entry)]
    ranked = ixn.Ranked(merged(stored.rows, sources), is_migrated=store.intentions.is_migrated)
    assert run_to_completion(store.intentions.all()).value.all == ranked.all
    for side, name in product((ixn.MATCH_SOURCE, ixn.MATCH_DESTINATION), _NAMES):
        entry = IntentionMatchEntry("default", name)
        found = run_to_completion(store.intentions.matching(side, entry)).value
        assert found == ranked.matching(side, entry)


@pytest.mark.ci
@pytest.mark.virtual_time
@settings(max_examples=12, phases=[Phase.generate], suppress_health_check=list(HealthCheck))
@given(st.lists(_STEPS, min_size=25, max_size=25))
async def test_a_followed_configuration_equals_one_from_scratch(history: list[Command]) -> None:
    async with TaskScope("following") as scope:
        mesh = MeshInMemory(scope)
        mesh.set_policy("varying", _NARROW)
        mesh.allow("db", "web")
        for proxy in _PROXIES:
            mesh.register(proxy)
            mesh.set_token(proxy.id)
        _ = scope.spawn("addresses", allocation.run(mesh.http.context))
        followed = mesh.serve(scope, *_IDS)
        await settle()
        for step in history:
            _apply(mesh, step)
            async with TaskScope("fresh") as inner:
                fresh = mesh.serve(inner, *_IDS, shares=False)
                await settle()
            for proxy_id in _IDS:
                assert followed[proxy_id] == fresh[proxy_id], (proxy_id, step)
            _check_index_of_intentions(mesh.store)
            for name in (_UNREGISTERED, "web", "db"):
                assert find(mesh.store.tables, name) or not allocation.spellings_in_mesh(
                    mesh.store, name
                )
