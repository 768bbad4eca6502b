"""gRPC copies a response in one step, so megabytes of resources are sent in several responses."""

from __future__ import annotations

from envoy.config.listener.v3 import listener_pb2

from proconsul.envoy.encoding import BYTES_PER_STEP, encoded, spliced
from proconsul.envoy.resources import CLUSTER, LISTENER, Resource, ResourceSet
from proconsul.interfaces.xds.subscriptions import Request, Response, Subscriptions
from proconsul.util.steps import run_to_completion

_BODY = bytes(1_500_000)
"""Two of these fit into a response."""


def _large(type_url: str, names: str, version: str = "1") -> list[Resource]:
    return [Resource(type_url, name, version, _BODY) for name in names]


def _subscribed(resources: list[Resource], *requests: Request) -> Subscriptions:
    subscriptions = Subscriptions()
    subscriptions.update(ResourceSet.of(resources))
    for request in requests:
        run_to_completion(subscriptions.handle(request))
    return subscriptions


def _accepted(subscriptions: Subscriptions) -> list[Response]:
    """Acknowledges and returns what can be sent now."""
    responses = subscriptions.poll(0)
    assert not subscriptions.poll(0), "nothing more is sent before the acknowledgement"
    for response in responses:
        run_to_completion(subscriptions.handle(Request(response.type_url, nonce=response.nonce)))
    return responses


def _next_names(subscriptions: Subscriptions) -> str:
    return "".join(each.name for sent in _accepted(subscriptions) for each in sent.resources)


def test_listeners_follow_after_the_last_part_of_the_clusters() -> None:
    resources = _large(CLUSTER, "abcde") + _large(LISTENER, "xyz")
    subscriptions = _subscribed(resources, Request(CLUSTER), Request(LISTENER))
    assert [_next_names(subscriptions) for _ in range(6)] == ["ab", "cd", "e", "xy", "z", ""]


def test_listeners_do_not_overtake_clusters_that_wait_for_a_slow_envoy() -> None:
    resources = _large(CLUSTER, "abc") + _large(LISTENER, "x")
    subscriptions = _subscribed(resources, Request(CLUSTER), Request(LISTENER))
    assert [response.type_url for response in subscriptions.poll(0)] == [CLUSTER]
    assert subscriptions.poll(60) == []


def test_a_removed_listener_and_all_that_may_replace_it_are_in_one_response() -> None:
    subscriptions = _subscribed(_large(LISTENER, "a"), Request(LISTENER))
    _accepted(subscriptions)
    subscriptions.update(ResourceSet.of(_large(LISTENER, "xyz")))
    (response,) = _accepted(subscriptions)
    assert (len(response.resources), response.removed) == (3, ("a",))


def test_a_resource_that_is_larger_than_a_response_is_sent_alone() -> None:
    resources = [Resource(CLUSTER, "a", "1", _BODY * 3), Resource(CLUSTER, "b", "1", b"")]
    subscriptions = _subscribed(resources, Request(CLUSTER))
    assert [_next_names(subscriptions) for _ in range(3)] == ["a", "b", ""]


def test_resources_that_change_all_the_time_do_not_hold_up_the_others() -> None:
    subscriptions, sent = _subscribed([], Request(LISTENER)), []
    for version in "123":
        subscriptions.update(ResourceSet.of(_large(LISTENER, "abcde", version)))
        sent.append(_next_names(subscriptions))
    assert sent == ["ab", "cd", "ea"]


def test_a_cluster_is_removed_only_after_the_last_part_of_the_listeners() -> None:
    subscriptions = _subscribed(_large(CLUSTER, "a"), Request(CLUSTER), Request(LISTENER))
    _accepted(subscriptions)
    subscriptions.update(ResourceSet.of(_large(LISTENER, "xyz")))
    rounds = [[(r.type_url, r.removed) for r in _accepted(subscriptions)] for _ in range(3)]
    assert rounds == [[(LISTENER, ())], [(LISTENER, ())], [(CLUSTER, ("a",))]]


def test_long_names_that_do_not_exist_are_reported_a_few_at_a_time() -> None:
    names = tuple(f"ā{'x' * 16_000}{number}" for number in range(100))
    subscriptions, reported = _subscribed([], Request(LISTENER, subscribe=names)), list[str]()
    while responses := _accepted(subscriptions):
        assert len(responses[0].removed) <= 8
        reported += responses[0].removed
    assert sorted(reported) == sorted(names)


def test_the_pieces_of_a_large_resource_are_joined_in_steps() -> None:
    whole = listener_pb2.Listener(
        name="a", filter_chains=[{"name": "x" * 2_000_000}, {}, {"name": "y"}]
    )
    rest, chains = listener_pb2.Listener(name="a"), list(map(encoded, whole.filter_chains))
    assert sum(1 for _ in spliced(rest, filter_chains=chains)) >= 2_000_000 // BYTES_PER_STEP
    assert run_to_completion(spliced(rest, filter_chains=chains)) == encoded(whole)
