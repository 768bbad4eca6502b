"""The forms, the validation, the statuses and the replication of the entries of API gateways."""

import json
from copy import replace
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import (
    ConfigEntryRequest,
    IndexedGenericConfigEntries,
)
from proconsul.domain.mesh.config_entries.status import (
    EntryStatus,
    ResourceReference,
    StatusCondition,
)
from proconsul.federation.sync.lists.entries import ConfigEntryReplica
from proconsul.state.fsm import Fsm
from tests.support.edge_samples import GATEWAY, HTTP_ROUTE, JWT, TCP_ROUTE, inline_certificate
from tests.support.http_in_memory import HttpInMemory
from tests.support.secondary_support import Secondary, commit

ACCEPTED = EntryStatus([StatusCondition("Accepted", "True")])
LISTENER = {"Name": "a", "Port": 80, "Protocol": "http"}


def entry(body: dict[str, Any]) -> Any:
    return from_map(body).normalize()


def problem(body: dict[str, Any]) -> str:
    return next(entry(body).problems(), "")


def route(**rule: Any) -> dict[str, Any]:
    return HTTP_ROUTE | {"Rules": [rule]}


def gateway(*listeners: dict[str, Any]) -> dict[str, Any]:
    return GATEWAY | {"Listeners": [LISTENER | listener for listener in listeners]}


def write(fsm: Fsm, index: int, op: str, written: c.ConfigEntry) -> Any:
    """Applies a command, and returns the stored entry."""
    fsm.apply(
        index, encode_command(MessageType.CONFIG_ENTRY, ConfigEntryRequest(op, "dc1", written))
    )
    return fsm.store.config_entries.find(written.KIND, written.name)


@pytest.mark.parametrize(("body", "message"), [
    (route(Matches=[{"Path": {"Match": "regex", "Value": "("}}]), "RE2"),
    (route(Matches=[{"Path": {"Match": "regex", "Value": r"\pL{1000}"}}]), "too large"),
    (route(Matches=[{"Path": {"Value": "/admin"}}]), "match type should be"),
    (route(Matches=[{"Path": {"Match": "exact", "Value": "/a/../b"}}]), "no request can match"),
    (route(Matches=[{"Headers": [{"Match": "prefix", "Name": "a"}]}]), "needs a Value"),
    (route(Filters={"Headers": [{"Set": {"a": "%ENVIRONMENT(TOKEN)%"}}]}), "variable"),
    (route(ResponseFilters={"Headers": [{"Set": {"a": "%ENVIRONMENT(TOKEN)%"}}]}), "variable"),
    (route(Services=[{"Name": "a", "Filters": {"Headers": [{"Remove": [":path"]}]}}]), "name of a header"),
    (route(Filters={"URLRewrite": {"Path": "/a?b"}}), "no query"),
    (route(Filters={"RetryFilter": {"RetryOn": ["always"]}}), "retry condition"),
    (route(Filters={"TimeoutFilter": {"RequestTimeout": 30}}), "1ms"),
    (route(Services=[{"Name": "a", "Filters": {"JWT": JWT}}]), "whole rule"),
    (route(Services=[{"Name": "a", "Weight": -1}]), "Weight"),
    (HTTP_ROUTE | {"Hostnames": ["a.test:443"]}, "without a port"),
    (gateway({}, {"Name": "b"}), "cannot be merged"),
    (gateway({}, {"Name": "b", "Hostname": "b", "TLS": {"Certificates": [{"Name": "b"}]}}), "be merged"),
    (gateway({"Protocol": "tcp", "Override": {"JWT": JWT}}), "protocol http"),
    (gateway({"tls": {"tls_min_version": "SSLv3"}}), "TLS version"),
    ({"Kind": "file-system-certificate", "Name": "a", "Certificate": "/a"}, "PrivateKey"),
])  # fmt: skip
def test_an_entry_that_envoy_would_reject_or_ignore_is_refused(
    body: dict[str, Any], message: str
) -> None:
    assert message in problem(body)


def test_the_empty_fields_that_consul_k8s_2_0_always_sends_are_accepted() -> None:
    assert entry(GATEWAY | {"TLS": {"Enabled": False}}) == entry(GATEWAY)
    assert entry(route(Filters={"ExtProc": None, "ExtAuthz": None})) == entry(route())


def test_hosts_may_be_wildcards_and_share_a_port() -> None:
    assert not problem(HTTP_ROUTE | {"Hostnames": ["*.a.test"]})
    assert not problem(gateway({}, {"Name": "b", "Hostname": "b.test"}))


def test_a_certificate_needs_a_matching_key_that_envoy_takes() -> None:
    good = inline_certificate()
    must_staple = x509.TLSFeature([x509.TLSFeatureType.status_request])
    assert not problem(good)
    assert not problem(inline_certificate(rsa.generate_private_key(65537, 2048)))
    for body, message in (
        (good | {"PrivateKey": inline_certificate()["PrivateKey"]}, "does not match"),
        (good | {"PrivateKey": ""}, "failed to parse private key"),
        (good | {"Certificate": good["Certificate"] + good["PrivateKey"]}, "is public"),
        (inline_certificate(ed25519.Ed25519PrivateKey.generate()), "ECDSA"),
        (inline_certificate(ec.generate_private_key(ec.SECP224R1())), "ECDSA"),
        (inline_certificate(rsa.generate_private_key(65537, 1024)), "2048 bits"),
        (inline_certificate(None, must_staple), "stapling"),
        (inline_certificate(subject="O=shop"), "common name"),
    ):
        assert message in problem(body)


@pytest.mark.parametrize(
    ("given", "stored"), [([1, 0], [1, 0]), ([0, 0], [1, 1]), ([None, 2], [1, 2])]
)
def test_a_weight_of_0_stays_only_beside_a_positive_one(
    given: list[Any], stored: list[int]
) -> None:
    (rule,) = entry(route(Services=[{"Name": "a", "Weight": weight} for weight in given])).rules
    assert [service.weight for service in rule.services] == stored


def test_only_the_operation_for_statuses_changes_one() -> None:
    fsm = Fsm()
    accepted = replace(entry(TCP_ROUTE), status=ACCEPTED)
    assert write(fsm, 1, c.UPSERT, accepted).status == EntryStatus()
    assert write(fsm, 2, c.UPSERT_WITH_STATUS_CAS, accepted).modify_index == 1
    assert (
        write(fsm, 3, c.UPSERT_WITH_STATUS_CAS, replace(accepted, modify_index=1)).status
        == ACCEPTED
    )
    assert write(fsm, 4, c.UPSERT, entry(TCP_ROUTE)).status == ACCEPTED


def test_the_services_of_a_bound_gateway_survive_a_snapshot() -> None:
    fsm = Fsm()
    services = {ServiceName("db"): [ResourceReference(c.TCP_ROUTE, "r")]}
    write(fsm, 1, c.UPSERT, c.BoundAPIGatewayConfigEntry(name="edge", services=services, hash=7))
    fsm.restore(list(fsm.snapshot()))
    (bound,) = fsm.store.config_entries.all(c.BOUND_API_GATEWAY).value
    assert json_view(bound)["Services"] == {
        "db": [{"Kind": "tcp-route", "Name": "r", "SectionName": ""}]
    }
    assert not fsm.store.config_entries.replicated().entries


def test_a_secondary_copies_a_route_that_only_consul_accepts_once_and_without_its_status() -> None:
    server: Any = Secondary()
    invalid = entry(route(Matches=[{"Path": {"Match": "regex", "Value": "("}}]))
    listed = IndexedGenericConfigEntries(entries=(replace(invalid, status=ACCEPTED),))
    for _ in range(2):
        commit(ConfigEntryReplica(server), listed)
    assert len(server.applied) == 1
    assert server.store.config_entries.find(c.HTTP_ROUTE, "shop").is_same(invalid)


def test_a_secondary_keeps_a_certificate_that_acls_hide_from_it() -> None:
    server: Any = Secondary()
    commit(
        ConfigEntryReplica(server),
        IndexedGenericConfigEntries(entries=(entry(inline_certificate()),)),
    )
    filtered = IndexedGenericConfigEntries(entries=(entry(TCP_ROUTE),), is_filtered=True)
    with pytest.raises(PermissionDeniedError, match="none is deleted"):
        commit(ConfigEntryReplica(server), filtered)
    assert len(server.store.config_entries.all().value) == 2


async def test_consul_k8s_reads_back_the_empty_filters_that_it_wrote() -> None:
    server = HttpInMemory(has_all_reads=True)
    timeouts = {"RequestTimeout": 5 * 10**9, "IdleTimeout": 0}
    filters = {"Headers": [], "URLRewrite": {"Path": ""}, "TimeoutFilter": timeouts, "JWT": {}}
    rule = {"Filters": filters, "ResponseFilters": {"Headers": []}, "Matches": [], "Services": []}
    body = route(**rule) | {
        "Status": {"Conditions": None},
        "CreateIndex": 0,
        "Namespace": "default",
    }
    assert (await server.write("/v1/config", body)).status == 200
    (stored,) = json.loads(
        (await server.send_request("/v1/config/http-route?filter=Name==shop")).body
    )
    assert stored["Rules"] == [rule]
