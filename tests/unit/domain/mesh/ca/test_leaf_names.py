import pytest

from proconsul.domain.mesh.ca.spiffe import LeafNameError, leaf_dns_name


@pytest.mark.parametrize(
    ("name", "service", "written"),
    [
        ("localhost", "", "localhost"),
        ("Node.Example.", "", "node.example"),
        ("*.example.com", "gw", "*.example.com"),
        ("xn--mnchen-3ya.example", "", "xn--mnchen-3ya.example"),
        ("server.dc1.example", "web", "server.dc1.example"),
        ("consul", "", "consul"),
        ("client.dc1.consul", "", "client.dc1.consul"),
        ("n1.node.dc1.consul", "", "n1.node.dc1.consul"),
        ("web.service.consul", "Web", "web.service.consul"),
        ("v1.web.service.dc1.consul", "web", "v1.web.service.dc1.consul"),
        ("*.ingress.consul.", "gw", "*.ingress.consul"),
        ("*.ingress.dc1.consul", "gw", "*.ingress.dc1.consul"),
    ],
)
def test_names_are_written_in_one_way(name: str, service: str, written: str) -> None:
    assert leaf_dns_name(name, "consul", service) == written


@pytest.mark.parametrize(
    "name",
    [
        "",
        ".",
        "*",
        "*.com",
        "a..b",
        "server.dc1.consul ",
        " server.dc1.consul",
        "server.dc1.consul\0",
        "server.dc1.consul\0.example",
        "server.dc1.consul..",
        "server\u3002dc1.consul",
        "server.dc1.consul:8300",
        "s*.dc1.consul",
        "a.*.dc1.consul",
        "-a.example",
        "a" * 64 + ".example",
        "a." * 130 + "example",
        "*.consul",
        "*.dc1.consul",
        "*.server.dc1.consul",
        "server.dc1.consul",
        "SERVER.dc1.CONSUL.",
        "n1.server.dc1.consul",
        "server.service.consul",
    ],
)
def test_names_that_nobody_gets(name: str) -> None:
    for service in ("", "server"):
        with pytest.raises(LeafNameError):
            leaf_dns_name(name, "consul", service)


@pytest.mark.parametrize(
    "name", ["db.service.consul", "web.db.service.consul", "web.consul", "n1.node.consul"]
)
def test_a_service_gets_its_own_names_alone(name: str) -> None:
    with pytest.raises(LeafNameError, match="not its own"):
        leaf_dns_name(name, "consul", "web")
