"""Every stream holds a copy of its response, so megabytes of resources are sent in several responses."""

from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet, XdsResource
from proconsul.mesh.xds.subscriptions import DeltaRequest, DeltaResponse, Subscriptions

_BODY = bytes(1_500_000)
"""Two of these fit into a response."""


def _large(type_url: str, names: str, version: str = "1") -> list[XdsResource]:
    return [XdsResource(type_url, name, version, _BODY) for name in names]


def _subscribed(resources: list[XdsResource], *requests: DeltaRequest) -> Subscriptions:
    subscriptions = Subscriptions()
    subscriptions.update(ResourceSet.of(resources))
    for request in requests:
        subscriptions.handle(request)
    return subscriptions


def _accepted(subscriptions: Subscriptions) -> list[DeltaResponse]:
    """Acknowledges and returns what can be sent now."""
    responses = subscriptions.poll(0)
    assert not subscriptions.poll(0), "nothing more is sent before the acknowledgement"
    for response in responses:
        subscriptions.handle(DeltaRequest(response.type_url, nonce=response.nonce))
    return responses


def _next_names(subscriptions: Subscriptions) -> str:
    return "".join(each.name for sent in _accepted(subscriptions) for each in sent.resources)


def test_listeners_follow_after_the_last_part_of_the_clusters() -> None:
    resources = _large(CLUSTER, "abcde") + _large(LISTENER, "xyz")
    subscriptions = _subscribed(resources, DeltaRequest(CLUSTER), DeltaRequest(LISTENER))
    assert [_next_names(subscriptions) for _ in range(6)] == ["ab", "cd", "e", "xy", "z", ""]


def test_listeners_do_not_overtake_clusters_that_wait_for_a_slow_envoy() -> None:
    resources = _large(CLUSTER, "abc") + _large(LISTENER, "x")
    subscriptions = _subscribed(resources, DeltaRequest(CLUSTER), DeltaRequest(LISTENER))
    assert [response.type_url for response in subscriptions.poll(0)] == [CLUSTER]
    assert subscriptions.poll(60) == []


def test_a_removed_listener_and_all_that_may_replace_it_are_in_one_response() -> None:
    subscriptions = _subscribed(_large(LISTENER, "a"), DeltaRequest(LISTENER))
    _accepted(subscriptions)
    subscriptions.update(ResourceSet.of(_large(LISTENER, "xyz")))
    (response,) = _accepted(subscriptions)
    assert (len(response.resources), response.removed) == (3, ("a",))


def test_a_resource_that_is_larger_than_a_response_is_sent_alone() -> None:
    resources = [XdsResource(CLUSTER, "a", "1", _BODY * 3), XdsResource(CLUSTER, "b", "1", b"")]
    subscriptions = _subscribed(resources, DeltaRequest(CLUSTER))
    assert [_next_names(subscriptions) for _ in range(3)] == ["a", "b", ""]


def test_resources_that_change_all_the_time_do_not_hold_up_the_others() -> None:
    subscriptions = _subscribed([], DeltaRequest(LISTENER))
    sent = []
    for version in "123":
        subscriptions.update(ResourceSet.of(_large(LISTENER, "abcde", version)))
        sent.append(_next_names(subscriptions))
    assert sent == ["ab", "cd", "ea"]


def test_a_cluster_is_removed_only_after_the_last_part_of_the_listeners() -> None:
    subscriptions = _subscribed(_large(CLUSTER, "a"), DeltaRequest(CLUSTER), DeltaRequest(LISTENER))
    _accepted(subscriptions)
    subscriptions.update(ResourceSet.of(_large(LISTENER, "xyz")))
    rounds = [[(r.type_url, r.removed) for r in _accepted(subscriptions)] for _ in range(3)]
    assert rounds == [[(LISTENER, ())], [(LISTENER, ())], [(CLUSTER, ("a",))]]


def test_long_names_that_do_not_exist_are_reported_a_few_at_a_time() -> None:
    names = tuple(f"ā{'x' * 500_000}{number}" for number in range(20))
    subscriptions = _subscribed([], DeltaRequest(LISTENER, subscribe=names))
    reported: list[str] = []
    while responses := _accepted(subscriptions):
        assert len(responses[0].removed) <= 8
        reported += responses[0].removed
    assert sorted(reported) == sorted(names)
