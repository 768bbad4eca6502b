"""Which config entries the state refuses, as Consul's does, and how it keeps the others."""

from typing import Any

import pytest

from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.kinds import ServiceSplit, ServiceSplitterConfigEntry
from proconsul.domain.mesh.config_entries.messages import snapshot_record
from proconsul.wire import msgpack
from tests.support.state_support import World, refused


def _refused_text(world: World, kind: str, name: str, **fields: Any) -> str:
    return refused(world.entry(kind, name, **fields))


def test_config_entries_fit_together() -> None:
    world = World()
    for name in ("web", "db", "api"):
        assert world.entry("service-defaults", name, Protocol="HTTP") is True
    split = [{"Weight": 50, "Service": "db"}, {"Weight": 50}]
    assert world.entry("service-splitter", "web", Splits=split) is True
    assert "does not permit advanced routing" in _refused_text(
        world, "service-router", "plain", Routes=[]
    )
    assert "uses inconsistent protocols" in _refused_text(
        world, "service-defaults", "db", Protocol="tcp"
    )
    assert "uses inconsistent protocols" in refused(world.entry("service-defaults", "db", "delete"))
    assert 'does not have a subset named "v1"' in _refused_text(
        world, "service-splitter", "web", Splits=[{"Weight": 100, "ServiceSubset": "v1"}]
    )
    assert world.entry("service-resolver", "web", Subsets={"v1": {}}, DefaultSubset="v1") is True
    assert world.entry("service-resolver", "api", Redirect={"Service": "db"}) is True
    assert "detected circular resolver redirect" in _refused_text(
        world, "service-resolver", "db", Redirect={"Service": "api"}
    )
    back = [{"Weight": 100, "Service": "web"}]
    assert "detected circular reference" in _refused_text(
        world, "service-splitter", "db", Splits=back
    )
    assert "external SNI" in _refused_text(
        world, "service-defaults", "web", Protocol="http", ExternalSNI="x"
    )
    assert world.entry("exported-services", "x") is True, "kept for Consul"
    assert world.entry("proxy-defaults", "global", Config={"protocol": "grpc"}) is True
    assert world.entry("service-router", "plain", Routes=[]) is True
    assert "does not permit" in refused(world.entry("proxy-defaults", "global", "delete"))


def test_failover_is_followed_once() -> None:
    world = World()
    world.entry("service-resolver", "a", Failover={"*": {"Service": "b"}})
    assert world.entry("service-resolver", "b", Failover={"*": {"Service": "a"}}) is True
    elsewhere = {"*": {"Datacenters": ["dc2", "dc3"]}}
    assert world.entry("service-resolver", "c", Failover=elsewhere) is True
    assert 'subset named "v9"' in _refused_text(
        world, "service-resolver", "c", Failover={"*": {"ServiceSubset": "v9"}}
    )


@pytest.mark.parametrize("protocol", ["http", "tcp"])
def test_ingress_gateways_have_their_services_protocol(protocol: str) -> None:
    world = World()
    world.entry("service-defaults", "web", Protocol="http")
    listeners = [{"Port": 1, "Protocol": protocol, "Services": [{"Name": "web"}, {"Name": "*"}]}]
    result = world.entry("ingress-gateway", "in", Listeners=listeners)
    if protocol == "tcp":
        assert "does not match defined listener protocol" in refused(result)
        return
    assert result is True
    assert "already exists" in _refused_text(world, "terminating-gateway", "in", Services=[])
    assert "does not match" in _refused_text(world, "service-defaults", "web", Protocol="tcp")
    assert world.entry("ingress-gateway", "in", "delete") is None


def test_deep_and_wide_splitters_are_followed_once() -> None:
    world = World()
    world.entry("proxy-defaults", "global", Config={"protocol": "http"})
    for number in reversed(range(1500)):
        onward = [
            ServiceSplit(50, f"s{number + 1}"),
            ServiceSplit(50, f"s{number + 2}"),
        ]
        # Straight into the table: checking every step on the way would take its time.
        world.fsm.store.tables.config_entries["service-splitter", f"s{number}"] = (
            ServiceSplitterConfigEntry(name=f"s{number}", splits=onward)
        )
    assert world.entry("service-defaults", "s0", Protocol="http") is True
    loop = [{"Weight": 100, "Service": "s0"}]
    assert "circular" in refused(world.entry("service-splitter", "s1500", Splits=loop))


def test_data_that_later_versions_wrote_stays_in_snapshots() -> None:
    world = World()
    assert world.entry("service-defaults", "web", Protocol="http", Later=[1]) is True
    assert world.entry("proxy-defaults", "global", Config=None, Later={"a": 1}) is True
    record = snapshot_record("later", msgpack.pack({"Kind": "later", "Name": "a", "TLS": {}}))
    before = b"".join(world.fsm.snapshot()) + bytes((MessageType.CONFIG_ENTRY,)) + record
    world.fsm.restore([before])
    assert [entry.name for entry in world.fsm.store.config_entries.all().value] == [
        "global",
        "web",
    ]
    after = b"".join(world.fsm.snapshot())
    assert record in after
    assert after.count(b"Later") == 2
    assert world.entry("service-defaults", "web", Protocol="http") is True
    assert b"".join(world.fsm.snapshot()).count(b"Later") == 1
