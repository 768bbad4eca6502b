"""The delta xDS protocol without gRPC."""

from copy import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.mesh.envoy.resources import (
    CLUSTER,
    ENDPOINT,
    LISTENER,
    ROUTE,
    SECRET,
    SENDING_ORDER,
    ResourceSet,
    XdsResource,
)
from proconsul.mesh.xds.subscriptions import (
    ENTRANCE_WAIT_S_MAX,
    NAMES_MAX,
    TYPES_MAX,
    DeltaRequest,
    DeltaResponse,
    Subscriptions,
    XdsNack,
)
from proconsul.mesh.xds.type_state import REMOVALS_MAX
from proconsul.util.errors import WireError


def names(responses: list[DeltaResponse]) -> list[tuple[str, list[str], list[str]]]:
    return [
        (r.type_url.rpartition(".")[2], [x.name for x in r.resources], list(r.removed))
        for r in responses
    ]


def handle(subscriptions: Subscriptions, request: DeltaRequest) -> XdsNack | None:
    return subscriptions.handle(request)


def ack(subscriptions: Subscriptions, *responses: DeltaResponse) -> None:
    for response in responses:
        assert handle(subscriptions, DeltaRequest(response.type_url, nonce=response.nonce)) is None


def target(
    clusters: dict[str, str], listener: str, endpoints: dict[str, str] | None = None
) -> ResourceSet:
    """Clusters and endpoints (by default one version of them for each of the clusters') by name."""
    if endpoints is None:
        endpoints = {name: version + "e" for name, version in clusters.items()}
    versions = {CLUSTER: clusters, ENDPOINT: endpoints, LISTENER: {"listener": listener}}
    return ResourceSet.of(
        XdsResource(type_url, name, version, b"")
        for type_url, names in versions.items()
        for name, version in names.items()
    )


def connected(clusters: dict[str, str], listener: str = "1") -> Subscriptions:
    """A stream over which everything has been sent and accepted."""
    subscriptions = Subscriptions()
    subscriptions.update(target(clusters, listener))
    handle(subscriptions, DeltaRequest(CLUSTER))
    ack(subscriptions, *subscriptions.poll(0))
    handle(subscriptions, DeltaRequest(ENDPOINT, subscribe=tuple(clusters)))
    ack(subscriptions, *subscriptions.poll(0))
    handle(subscriptions, DeltaRequest(LISTENER))
    ack(subscriptions, *subscriptions.poll(0))
    assert subscriptions.poll(0) == []
    return subscriptions


def test_start_sends_each_kind_as_it_is_requested() -> None:
    subscriptions = Subscriptions()
    handle(subscriptions, DeltaRequest(CLUSTER))
    assert subscriptions.poll(0) == []
    subscriptions.update(target({"a": "1", "b": "1"}, "1"))
    first = subscriptions.poll(0)
    assert names(first) == [("Cluster", ["a", "b"], [])]
    assert subscriptions.poll(0) == []
    ack(subscriptions, *first)
    handle(subscriptions, DeltaRequest(ENDPOINT, subscribe=("a",)))
    second = subscriptions.poll(0)
    assert names(second) == [("ClusterLoadAssignment", ["a"], [])]


def test_each_refusal_of_a_listener_brings_its_next_fallback() -> None:
    subscriptions = connected({})
    listener = XdsResource(LISTENER, "listener", "no keys", b"")
    for version in ("no logs", "whole"):
        listener = XdsResource(LISTENER, "listener", version, b"", fallback=listener)
    subscriptions.update(ResourceSet.of([listener]))
    for version in ("whole", "no logs", "no keys"):
        (response,) = subscriptions.poll(0)
        assert response.resources[0].version == version
        handle(subscriptions, DeltaRequest(LISTENER, nonce=response.nonce, error="refused"))
    assert subscriptions.poll(0) == []


def test_an_empty_start_is_answered_once() -> None:
    subscriptions = Subscriptions()
    subscriptions.update(target({}, "1"))
    handle(subscriptions, DeltaRequest(CLUSTER))
    (empty,) = subscriptions.poll(0)
    assert names([empty]) == [("Cluster", [], [])]
    ack(subscriptions, empty)
    assert subscriptions.poll(0) == []


def test_only_differences_are_sent_and_changes_while_in_flight_are_one() -> None:
    subscriptions = connected({"a": "1", "b": "1"})
    clusters = {"a": "1", "b": "1"}
    subscriptions.update(target(clusters, "1", {"a": "1e", "b": "2e"}))
    sent = subscriptions.poll(0)
    assert names(sent) == [("ClusterLoadAssignment", ["b"], [])]
    for version in ("3e", "4e"):
        subscriptions.update(target(clusters, "1", {"a": "1e", "b": version}))
        assert subscriptions.poll(0) == []
    ack(subscriptions, *sent)
    (last,) = subscriptions.poll(0)
    assert [r.version for r in last.resources] == ["4e"]


def test_make_before_break() -> None:
    subscriptions = connected({"old": "1"})
    subscriptions.update(target({"new": "1"}, "2"))
    added = subscriptions.poll(0)
    assert names(added) == [("Cluster", ["new"], [])]
    ack(subscriptions, *added)
    assert subscriptions.poll(0.1) == []  # the listener waits for the endpoints
    assert subscriptions.get_timer() == ENTRANCE_WAIT_S_MAX
    handle(subscriptions, DeltaRequest(ENDPOINT, subscribe=("new",)))
    endpoints = subscriptions.poll(0.2)
    assert names(endpoints) == [("ClusterLoadAssignment", ["new"], [])]
    ack(subscriptions, *endpoints)
    listeners = subscriptions.poll(0.3)
    assert names(listeners) == [("Listener", ["listener"], [])]
    assert subscriptions.get_timer() is None
    ack(subscriptions, *listeners)
    gone = subscriptions.poll(0.4)
    assert names(gone) == [("Cluster", [], ["old"])]
    ack(subscriptions, *gone)
    handle(subscriptions, DeltaRequest(ENDPOINT, unsubscribe=("old",)))
    assert subscriptions.poll(0.5) == []


def test_a_cluster_stays_for_the_calls_that_are_on_their_way() -> None:
    subscriptions = connected({"a": "1", "old": "1"})
    subscriptions.update(replace(target({"a": "1"}, "2"), cluster_grace_s=10))
    ack(subscriptions, *subscriptions.poll(1))
    assert subscriptions.poll(2) == []
    assert subscriptions.get_timer() == 11
    assert names(subscriptions.poll(11)) == [("Cluster", [], ["old"])]
    assert subscriptions.get_timer() is None


def test_listeners_do_not_wait_for_ever() -> None:
    subscriptions = connected({"a": "1"})
    subscriptions.update(target({"a": "1", "b": "1"}, "2"))
    ack(subscriptions, *subscriptions.poll(0))
    assert subscriptions.poll(0.5) == []
    assert names(subscriptions.poll(1.5)) == [("Listener", ["listener"], [])]


def test_listeners_wait_longer_for_a_busy_envoy_that_is_building_a_new_cluster() -> None:
    subscriptions = connected({"old": "1"})
    subscriptions.update(target({"new": "1"}, "2"))
    assert names(subscriptions.poll(0)) == [("Cluster", ["new"], [])]
    assert subscriptions.poll(14) == []
    assert names(subscriptions.poll(15)) == [("Listener", ["listener"], [])]


def test_changed_cluster_gets_its_endpoints_again() -> None:
    subscriptions = connected({"a": "1", "b": "1"})
    subscriptions.update(target({"a": "2", "b": "1"}, "1", {"a": "1e", "b": "1e"}))
    assert names(subscriptions.poll(0)) == [
        ("Cluster", ["a"], []),
        ("ClusterLoadAssignment", ["a"], []),
    ]


def test_reconnect_sends_what_is_missing_and_takes_away_what_is_gone() -> None:
    subscriptions = Subscriptions()
    subscriptions.update(target({"a": "2", "b": "1"}, "1"))
    handle(subscriptions, DeltaRequest(CLUSTER, initial_versions={"a": "1", "b": "1", "c": "1"}))
    handle(
        subscriptions,
        DeltaRequest(ENDPOINT, subscribe=("a", "b"), initial_versions={"a": "2e", "b": "1e"}),
    )
    handle(subscriptions, DeltaRequest(LISTENER, initial_versions={"listener": "1"}))
    first = subscriptions.poll(0)
    assert names(first) == [
        ("Cluster", ["a"], []),
        ("ClusterLoadAssignment", ["a", "b"], []),
    ]
    ack(subscriptions, *first)
    assert names(subscriptions.poll(0)) == [("Cluster", [], ["c"])]


def test_a_cluster_that_changes_before_envoy_resumes_its_endpoints_gets_them_again() -> None:
    subscriptions = Subscriptions()
    subscriptions.update(target({"a": "2"}, "1", {"a": "1e"}))
    handle(subscriptions, DeltaRequest(CLUSTER, initial_versions={"a": "1"}))
    assert names(subscriptions.poll(0)) == [("Cluster", ["a"], [])]
    handle(subscriptions, DeltaRequest(ENDPOINT, ("a",), initial_versions={"a": "1e"}))
    assert names(subscriptions.poll(0)) == [("ClusterLoadAssignment", ["a"], [])]


def test_reconnect_with_everything_sends_only_endpoints() -> None:
    """The request is the same if the last stream broke between a changed cluster and its endpoints."""
    subscriptions = Subscriptions()
    subscriptions.update(target({"a": "1"}, "1"))
    handle(subscriptions, DeltaRequest(CLUSTER, initial_versions={"a": "1"}))
    handle(subscriptions, DeltaRequest(ENDPOINT, ("a",), initial_versions={"a": "1e"}))
    handle(subscriptions, DeltaRequest(LISTENER, initial_versions={"listener": "1"}))
    responses = subscriptions.poll(0)
    assert names(responses) == [("ClusterLoadAssignment", ["a"], [])]
    ack(subscriptions, *responses)
    assert subscriptions.poll(0) == []


def test_refused_is_not_repeated_and_keeps_what_it_may_lead_to() -> None:
    subscriptions = connected({"a": "1"})
    subscriptions.update(target({}, "bad"))
    (listener,) = subscriptions.poll(0)
    refusal = handle(subscriptions, DeltaRequest(LISTENER, nonce=listener.nonce, error="no good"))
    assert refusal is not None
    assert (refusal.reason, refusal.names) == ("no good", ("listener",))
    assert subscriptions.poll(0) == []  # cluster "a" stays: the last good listener leads to it
    subscriptions.update(target({}, "good"))
    (listener,) = subscriptions.poll(0)
    ack(subscriptions, listener)
    assert names(subscriptions.poll(0)) == [("Cluster", [], ["a"])]


def test_a_refused_cluster_delays_no_listener() -> None:
    subscriptions = connected({"a": "1"})
    subscriptions.update(target({"a": "1", "bad": "1"}, "2"))
    (cluster,) = subscriptions.poll(0)
    handle(subscriptions, DeltaRequest(CLUSTER, nonce=cluster.nonce, error="no good"))
    assert names(subscriptions.poll(0)) == [("Listener", ["listener"], [])]


def test_a_listener_that_was_never_accepted_keeps_no_cluster() -> None:
    subscriptions = connected({"a": "1"})
    subscriptions.update(
        ResourceSet.of(XdsResource(LISTENER, name, "1", b"") for name in ("listener", "bad"))
    )
    (listener,) = subscriptions.poll(0)
    handle(subscriptions, DeltaRequest(LISTENER, nonce=listener.nonce, error="port in use"))
    assert names(subscriptions.poll(0)) == [("Cluster", [], ["a"])]


def test_one_wrong_resource_does_not_keep_the_others_of_its_response_from_envoy() -> None:
    subscriptions = Subscriptions()
    accepted: list[str] = []
    subscriptions.update(ResourceSet.of(XdsResource(ROUTE, name, "1", b"") for name in "abcde"))
    handle(subscriptions, DeltaRequest(ROUTE, subscribe=tuple("abcde")))
    for _ in range(7):
        for response in subscriptions.poll(0):
            sent = [resource.name for resource in response.resources]
            error = "no good" if "d" in sent else None
            accepted += () if error else sent
            handle(subscriptions, DeltaRequest(ROUTE, nonce=response.nonce, error=error))
    assert accepted == ["a", "b", "c", "e"]
    assert subscriptions.poll(0) == []


def test_subscribing_again_sends_again() -> None:
    subscriptions = connected({"a": "1"})
    handle(subscriptions, DeltaRequest(ENDPOINT, subscribe=("a",)))
    assert names(subscriptions.poll(0)) == [("ClusterLoadAssignment", ["a"], [])]


def test_a_response_with_an_old_nonce_is_none() -> None:
    subscriptions = connected({"a": "1"})
    subscriptions.update(target({"a": "2"}, "1"))
    subscriptions.poll(0)
    assert handle(subscriptions, DeltaRequest(CLUSTER, nonce="0", error="stale")) is None
    subscriptions.update(target({"a": "3"}, "1"))
    assert [r.type_url for r in subscriptions.poll(0)] == []


def test_explicit_names_and_wildcard() -> None:
    subscriptions = Subscriptions()
    subscriptions.update(target({"a": "1", "b": "1"}, "1"))
    handle(subscriptions, DeltaRequest(CLUSTER, subscribe=("a", "missing")))
    first = subscriptions.poll(0)
    assert names(first)[0] == ("Cluster", ["a"], [])
    ack(subscriptions, *first)
    absent = subscriptions.poll(0)
    assert names(absent) == [("Cluster", [], ["missing"])]
    ack(subscriptions, *absent)
    assert subscriptions.poll(0) == []
    handle(subscriptions, DeltaRequest(CLUSTER, subscribe=("*",)))
    assert names(subscriptions.poll(0)) == [("Cluster", ["b"], [])]


def test_type_that_is_not_served_is_answered_as_absent() -> None:
    subscriptions = connected({"a": "1"})
    handle(subscriptions, DeltaRequest("type.googleapis.com/x.Secret", subscribe=("s",)))
    assert names(subscriptions.poll(0)) == [("Secret", [], ["s"])]


def test_bounds() -> None:
    subscriptions = Subscriptions()
    with pytest.raises(WireError):
        handle(subscriptions, DeltaRequest(ENDPOINT, tuple(map(str, range(NAMES_MAX + 1)))))
    subscriptions = Subscriptions()
    for number in range(TYPES_MAX):
        handle(subscriptions, DeltaRequest(f"type/{number}"))
    with pytest.raises(WireError):
        handle(subscriptions, DeltaRequest("type/more"))


def test_a_refused_route_keeps_its_clusters_until_envoy_drops_it() -> None:
    subscriptions = connected({"a": "1"})
    subscriptions.update(everything({"a": "1"}, "1"))
    handle(subscriptions, DeltaRequest(ROUTE, subscribe=("listener",)))
    ack(subscriptions, *subscriptions.poll(0))
    subscriptions.update(everything({}, "1"))
    (routes,) = subscriptions.poll(0)
    refusal = handle(subscriptions, DeltaRequest(ROUTE, nonce=routes.nonce, error="no good"))
    assert refusal is not None
    assert subscriptions.poll(0) == []
    handle(subscriptions, DeltaRequest(ROUTE, unsubscribe=("listener",)))
    assert names(subscriptions.poll(0)) == [("Cluster", [], ["a"])]


VERSIONS = st.dictionaries(st.sampled_from("abcd"), st.sampled_from("123"))
REFERS_TO = {CLUSTER: (ENDPOINT,), LISTENER: (SECRET, ROUTE)}


def everything(clusters: dict[str, str], listener: str) -> ResourceSet:
    """Also has the listener's secret, and its routes, which lead to all clusters: the body says which."""
    body = " ".join(sorted(clusters)).encode()
    secret = XdsResource(SECRET, "listener", listener, b"")
    routes = XdsResource(ROUTE, "listener", f"{listener}: {body!r}", body)
    by_type = target(clusters, listener).by_type
    return ResourceSet({**by_type, SECRET: {"listener": secret}, ROUTE: {"listener": routes}})


@pytest.mark.ci
@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(VERSIONS, st.sampled_from("123")), min_size=1, max_size=6), st.data())
def test_envoy_ends_with_the_last_target_and_never_has_a_route_to_nowhere(
    targets: list[tuple[dict[str, str], str]], data: st.DataObject
) -> None:
    """A model of Envoy acknowledges late and in any order."""
    subscriptions = Subscriptions()
    has: dict[str, dict[str, XdsResource]] = {url: {} for url in SENDING_ORDER}
    for type_url in (CLUSTER, LISTENER):
        handle(subscriptions, DeltaRequest(type_url))
    unacknowledged: list[DeltaResponse] = []

    def receive() -> None:
        for response in subscriptions.poll(0.0):
            assert response.type_url not in {r.type_url for r in unacknowledged}
            has[response.type_url].update({r.name: r for r in response.resources})
            for name in response.removed:
                del has[response.type_url][name]
            unacknowledged.append(response)
            for route in has[ROUTE].values():
                assert set(route.body.decode().split()) <= has[CLUSTER].keys()

    def acknowledge(response: DeltaResponse) -> None:
        unacknowledged.remove(response)
        ack(subscriptions, response)
        for referred in REFERS_TO.get(response.type_url, ()):
            added = tuple(r.name for r in response.resources if r.name not in has[referred])
            handle(subscriptions, DeltaRequest(referred, added, response.removed))
            for name in response.removed:
                has[referred].pop(name, None)

    for clusters, listener in targets:
        subscriptions.update(everything(clusters, listener))
        receive()
        for _ in range(data.draw(st.sampled_from((0, 1, 2, 9)))):
            if unacknowledged:
                acknowledge(data.draw(st.sampled_from(unacknowledged)))
                receive()
    for _ in range(40):
        receive()
        for response in unacknowledged:
            acknowledge(response)
    assert not unacknowledged
    assert {url: found for url, found in has.items() if found} == everything(*targets[-1]).by_type


def test_many_unknown_names_are_reported_in_batches() -> None:
    subscriptions = connected({"a": "1"})
    requested = tuple(map(str, range(10_000)))
    subscriptions.handle(DeltaRequest(CLUSTER, requested))
    removed: list[str] = []
    while responses := subscriptions.poll(0):
        assert len(responses[0].removed) <= REMOVALS_MAX
        removed += responses[0].removed
        ack(subscriptions, *responses)
    assert sorted(removed) == sorted(requested)
