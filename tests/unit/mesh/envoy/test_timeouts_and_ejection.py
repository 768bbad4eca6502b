"""The defaults of docs/design/calls.md, over all round trips and sizes of clusters."""

from itertools import pairwise, product

from envoy.config.cluster.v3.outlier_detection_pb2 import OutlierDetection

from proconsul.domain.federation.round_trips import StepFilter, slowest_route_ms, step_ms
from proconsul.mesh.envoy import clusters, listeners, routes, timeouts
from proconsul.mesh.envoy.ejection import Ejection, default_ejection, outlier_detection
from proconsul.mesh.envoy.endpoints import ClusterEndpoint, preferring_healthy
from proconsul.mesh.envoy.http import single_route
from proconsul.mesh.envoy.names import UNREACHED_HEADER
from proconsul.mesh.envoy.settings import Settings


def test_nested_timeouts_fit_on_every_link() -> None:
    for time_ms in range(801):
        step = step_ms(time_ms)
        time_s = time_ms / 1000
        hop_s = timeouts.hop_timeout_s(step)
        handshake_s = timeouts.handshake_timeout_s(step)
        assert hop_s > 1 + time_s
        assert hop_s * listeners.SERVICE_ATTEMPTS_MAX >= clusters.CONNECT_TIMEOUT_S
        assert handshake_s > hop_s + 3 * time_s
        assert routes.ATTEMPTS_PER_TARGET * handshake_s + 3 * time_s < 15
        relayed = slowest_route_ms({"relay": step}, "far", ["relay"])
        assert timeouts.check_timeout_s(relayed, is_binding=False) > 4 * time_s


def test_an_unmeasured_link_may_take_800_ms() -> None:
    assert timeouts.hop_timeout_s(0) > 0.8
    assert timeouts.handshake_timeout_s(0) > 3 * 0.8
    assert timeouts.check_timeout_s(0, is_binding=True) > 2 * 0.8


def _step_changes(*phases: tuple[int, float]) -> dict[int, int]:
    """Takes seconds with their round trip in ms, and returns each new step by its second."""
    steps = StepFilter()
    times_ms = (time_ms for seconds, time_ms in phases for _ in range(seconds // 10))
    seen = [steps.update({"dc2": ms}, 10 * at).get("dc2", 0) for at, ms in enumerate(times_ms)]
    return {10 * at: new for at, (old, new) in enumerate(pairwise([0, *seen])) if new != old}


def test_neither_starved_minutes_nor_a_full_link_change_a_step() -> None:
    assert not _step_changes((120, 20), *[(80, 6000), (10, 20)] * 30)
    assert not _step_changes(*[(1700, 280), (10, 80)] * 3)


def test_a_step_follows_a_lasting_change_and_falls_with_hysteresis() -> None:
    assert _step_changes((2000, 300)) == {1800: 500}
    assert _step_changes((100, 600), (2000, 490), (2000, 20)) == {90: 1000, 3900: 0}
    assert _step_changes((1500, 300), (100, 600), (2000, 20)) == {1590: 1000, 3400: 0}


def test_a_link_that_is_too_slow_from_the_start_needs_only_a_second_measurement() -> None:
    assert _step_changes((100, 1200)) == {10: 2000}
    assert not _step_changes((10, 1200), (100, 300))


def test_recurring_overload_changes_a_step_only_once() -> None:
    assert _step_changes(*[(300, 1e9), (600, 20)] * 10) == {10: 2000}


def test_ejection_leaves_a_healthy_endpoint_and_counts_5xx_only_as_consul_does() -> None:
    for first, spare, critical, is_http in product(range(1, 25), (0, 3), range(25), (False, True)):
        total = first + spare + critical
        policy = default_ejection(
            [first, spare], total, is_http=is_http, is_remote=False, has_fallback=False
        )
        assert policy.percent_max * total // 100 < (first if is_http else first + spare)
        detection = outlier_detection(policy, Settings(None), is_peer=False)
        assert first == 1 or policy.counts_responses or detection.always_eject_one_host.value
        assert detection == OutlierDetection() or (
            detection.HasField("enforcing_consecutive_5xx")
            and not detection.enforcing_consecutive_5xx.value
        )


def test_one_failed_connect_across_the_wan_ejects_no_gateway() -> None:
    assert default_ejection([2], 2, is_http=False, is_remote=True, has_fallback=False).failures == 3


def test_a_passive_health_check_has_envoys_other_defaults() -> None:
    check = Settings({"MaxFailures": 3, "MaxEjectionPercent": 40})
    assert outlier_detection(Ejection(1, 75), check, is_peer=False) == OutlierDetection(
        consecutive_5xx={"value": 3}, max_ejection_percent={"value": 40}
    )


def test_a_gateway_knows_critical_instances_only_if_there_are_no_others() -> None:
    healthy = ClusterEndpoint("10.0.0.1", 1)
    critical = ClusterEndpoint("10.0.0.2", 1, False)
    assert preferring_healthy((healthy, critical)).endpoints == (healthy,)
    assert preferring_healthy((critical,)).endpoints == (critical,)


def test_keepalive_outlasts_the_kernels_retransmissions() -> None:
    options = {row.name: row.int_value for row in clusters.dead_peer_options()}
    assert options[clusters.TCP_KEEPINTVL] * options[clusters.TCP_KEEPCNT] > 925
    assert clusters.TCP_USER_TIMEOUT not in options


def test_an_application_cannot_claim_that_it_was_not_reached() -> None:
    assert UNREACHED_HEADER in single_route("local_app", 0).response_headers_to_remove
