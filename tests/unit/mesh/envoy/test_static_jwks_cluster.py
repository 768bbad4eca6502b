"""The cluster from which Envoy fetches the keys of a JWT provider."""

from proconsul.domain.mesh.config_entries import jwt_provider as p
from proconsul.mesh.envoy.jwt import keys_cluster


def cluster(host: str, discovery_type: str) -> list[object]:
    remote = p.RemoteJWKS(
        uri=f"http://{host}/", jwks_cluster=p.JWKSCluster(discovery_type=discovery_type)
    )
    return list(
        keys_cluster(
            p.JWTProviderConfigEntry(name="a", json_web_key_set=p.JSONWebKeySet(remote=remote))
        )
    )


def test_a_static_cluster_with_a_host_name_is_resolved_by_dns() -> None:
    assert cluster("example.com", "STATIC") == cluster("example.com", "STRICT_DNS")
    assert cluster("10.0.0.1", "STATIC") != cluster("10.0.0.1", "STRICT_DNS")
