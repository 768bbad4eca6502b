"""The endpoints of a large service."""

from envoy.config.endpoint.v3 import endpoint_pb2

from proconsul.mesh.envoy.endpoints import ClusterEndpoint, Priority, assignment


def test_thousands_of_endpoints_are_sorted() -> None:
    priorities = (
        Priority(tuple(ClusterEndpoint("10.0.0.1", port) for port in range(5000, 0, -1))),
    )
    resource, has_names = assignment("many", priorities)
    members = endpoint_pb2.ClusterLoadAssignment.FromString(resource.body).endpoints[0].lb_endpoints
    assert [member.endpoint.address.socket_address.port_value for member in members] == [
        *range(1, 5001)
    ]
    assert not has_names
