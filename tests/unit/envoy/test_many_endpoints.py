"""The endpoints of a large service are put together in steps."""

from __future__ import annotations

from busiest_turn import Lines
from envoy.config.endpoint.v3 import endpoint_pb2

from proconsul.envoy.endpoints import Endpoint, Priority, assignment
from proconsul.util.steps import run_to_completion


def test_thousands_of_endpoints_take_many_short_steps_and_stay_sorted() -> None:
    priorities = (Priority(tuple(Endpoint("10.0.0.1", port) for port in range(5000, 0, -1))),)
    assert Lines().busiest_step(assignment("many", priorities)) < 5000
    resource, has_names = run_to_completion(assignment("many", priorities))
    members = endpoint_pb2.ClusterLoadAssignment.FromString(resource.body).endpoints[0].lb_endpoints
    assert [member.endpoint.address.socket_address.port_value for member in members] == [
        *range(1, 5001)
    ]
    assert not has_names
