"""A datacenter with TLS and default deny, whose config entries use the settings of later versions of Consul.

`web` and an ingress gateway are the callers. `api` echoes requests and has the instances `v1` and `v2`.
`moody` misbehaves on request. `vault` requires JWTs. The other names exist only in config entries.
"""

import json
import socket
import sys
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from proconsul.dev.mesh import Mesh, upstream
from proconsul.dev.waiting import equals, until
from tests.e2e.mesh_cases import VERSIONS, Case, has_endpoints
from tests.support.issuer_support import Issuer

APPLICATION, KEYS, SDS, PLAIN, MODERN, OLD, OWN = range(21001, 21008)
"""Ports. The last four are the gateway's."""
HOST = "api.example.com"
CHANGES = {
    "RequestHeaders": {
        "Add": {"x-add": "2"},
        "Set": {"x-set": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% 5%%"},
        "Remove": ["x-remove"],
    },
    "ResponseHeaders": {"Set": {"x-response": "yes"}},
}
_HASHED = [
    {"Field": "header", "FieldValue": "x-user", "Terminal": True},
    {"Field": "query_parameter", "FieldValue": "user", "Terminal": True},
    {"Field": "cookie", "FieldValue": "user", "CookieConfig": {"TTL": "1m", "Path": "/"}},
    {"SourceIP": True},
]
_VARIABLES = (
    "%DOWNSTREAM_DIRECT_REMOTE_PORT% %UPSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_LOCAL_IP_SAN% %REQ(a?:path):9% "
    "%DOWNSTREAM_PEER_CERT_V_END% %UPSTREAM_TLS_SESSION_ID% %START_TIME(%s.%3f)% %UNIQUE_ID% %TRACE_ID%"
)


def _route(prefix: str, **destination: object) -> object:
    return {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": destination}


def _in_any_case(**match: str) -> object:
    return {"Match": {"HTTP": {**match, "CaseInsensitive": True}}, "Destination": CHANGES}


_ENTRIES: list[tuple[str, str, dict[str, Any]]] = [
    ("proxy-defaults", "global", {"Config": {"protocol": "http"}}),
    ("service-defaults", "db", {"Protocol": "tcp"}),
    (
        "service-resolver",
        "db",
        {"LoadBalancer": {"Policy": "maglev", "HashPolicies": [{"SourceIP": True}]}},
    ),
    (
        "service-resolver",
        "api",
        {
            "Subsets": VERSIONS,
            "LoadBalancer": {
                "Policy": "ring_hash",
                "RingHashConfig": {"MaximumRingSize": 512},
                "HashPolicies": _HASHED,
            },
        },
    ),
    (
        "service-resolver",
        "moody",
        {
            "RequestTimeout": "300ms",
            "LoadBalancer": {"Policy": "least_request", "LeastRequestConfig": {"ChoiceCount": 3}},
        },
    ),
    (
        "service-resolver",
        "gone",
        {
            "Failover": {
                "*": {
                    "Targets": [
                        {"Service": "gone-too"},
                        {"Service": "api", "ServiceSubset": "v2", "Datacenter": "primary"},
                        {"Service": "api", "ServiceSubset": "v1"},
                    ]
                }
            }
        },
    ),
    (
        "service-splitter",
        "inner",
        {
            "Splits": [
                {"Weight": 100, "Service": "api", "RequestHeaders": CHANGES["RequestHeaders"]}
            ]
        },
    ),
    (
        "service-splitter",
        "outer",
        {
            "Splits": [
                {
                    "Weight": 100,
                    "Service": "inner",
                    **CHANGES,
                    "RequestHeaders": {"Set": {"x-set": "lost"}},
                }
            ]
        },
    ),
    (
        "service-router",
        "api",
        {
            "Routes": [
                _route("/route", **CHANGES),
                _route("/split", Service="outer"),
                _route("/variables", RequestHeaders={"Set": {"x-all": _VARIABLES}}),
                _in_any_case(PathPrefix="/prefix"),
                _in_any_case(PathRegex="/regex.*"),
            ]
        },
    ),
    (
        "service-router",
        "moody",
        {
            "Routes": [
                _route("/retry", RetryOn=["5xx"], RequestTimeout="1m"),
                _route("/short", IdleTimeout="1s", RequestTimeout="1m"),
                _route("/long", IdleTimeout="1h", RequestTimeout="1m"),
            ]
        },
    ),
]
_INGRESS = {
    "TLS": {"CipherSuites": ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]},
    "Defaults": {
        "MaxConnections": 70,
        "MaxPendingRequests": 80,
        "PassiveHealthCheck": {"MaxFailures": 9, "Interval": "7s"},
    },
    "Listeners": [
        {
            "Port": PLAIN,
            "Protocol": "http",
            "Services": [
                {"Name": "api", "Hosts": [HOST], **CHANGES},
                {
                    "Name": "moody",
                    "MaxConnections": 7,
                    "MaxConcurrentRequests": 6,
                    "PassiveHealthCheck": {"MaxFailures": 4},
                },
                {
                    "Name": "gone",
                    "Hosts": ["localhost"],
                    "TLS": {"SDS": {"ClusterName": "sds", "CertResource": "a"}},
                },
            ],
        },
        *(
            {
                "Port": port,
                "Protocol": "http",
                "TLS": tls,
                "Services": [{"Name": "api", "Hosts": [HOST], "MaxConnections": port}],
            }
            for port, tls in {
                MODERN: {"Enabled": True, "TLSMinVersion": "TLSv1_3"},
                OLD: {"Enabled": True, "TLSMaxVersion": "TLSv1_2"},
                OWN: {"SDS": {"ClusterName": "sds", "CertResource": "b"}},
            }.items()
        ),
    ],
}
_SDS_ENDPOINT = {
    "endpoint": {"address": {"socket_address": {"address": "127.0.0.1", "port_value": SDS}}}
}
_SDS_CLUSTER = {
    "name": "sds",
    "http2_protocol_options": {},
    "load_assignment": {"cluster_name": "sds", "endpoints": [{"lb_endpoints": [_SDS_ENDPOINT]}]},
}


def _certify_localhost(directory: Path) -> None:
    key = Issuer().key
    name = x509.Name.from_rfc4514_string("CN=localhost")
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(days=1))
    names = x509.SubjectAlternativeName([x509.DNSName("localhost")])
    certificate = builder.add_extension(names, critical=False).sign(key, SHA256())
    (directory / "cert.pem").write_bytes(certificate.public_bytes(Encoding.PEM))
    (directory / "key.pem").write_bytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )


class Site:
    def __init__(self, mesh: Mesh, directory: Path) -> None:
        self.mesh = mesh
        self.case = Case(mesh)
        self.certificate = directory / "cert.pem"
        self.issuers = {name: Issuer() for name in ("local", "remote", "forged")}
        case = self.case
        _certify_localhost(directory)
        (directory / "keys.json").write_text(json.dumps(self.issuers["remote"].documents["/keys"]))
        argv = (
            sys.executable,
            Path(__file__).with_name("routing_peers.py"),
            directory,
            APPLICATION,
            KEYS,
            SDS,
        )
        mesh.world.run(case.host(), "peers", list(map(str, argv)))
        for kind, name, fields in _ENTRIES:
            mesh.configure(kind, name, **fields)
        mesh.configure("ingress-gateway", case.gateway_name, **_INGRESS)
        self._require_tokens()
        case.connect(APPLICATION).close()
        self.web = case.service(
            "web", *map(upstream, ("api", "moody", "vault", "gone", "db", "legacy"))
        )
        self.moody = case.service("moody", Port=APPLICATION)
        self.vault = case.service("vault")
        versions = [case.service("api", instance=key, Meta={"version": key}) for key in VERSIONS]
        config = {"envoy_extra_static_clusters_json": json.dumps(_SDS_CLUSTER)}
        self.gateway = case.gateway("ingress", Proxy={"Config": config})
        case.are_up(self.web, self.moody, self.vault, *versions)
        for cluster, count in (("api.", 2), ("moody.", 1), ("vault.", 1)):
            has_endpoints(self.web.admin, cluster, count)
        until(lambda: self.status("moody", "/long"), accept=equals(200))

    def status(self, service: str, path: str, **headers: str) -> int:
        return self.web.upstreams[service].request("GET", path, None, 10, headers)[0]

    def websocket(self, path: str) -> socket.socket:
        """Returns an upgraded connection to `moody`, which echoes lines."""
        connection = self.case.connect(self.web.upstream_ports["moody"])
        connection.settimeout(30)
        connection.sendall(
            f"GET {path} HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n".encode()
        )
        if not connection.recv(4096).startswith(b"HTTP/1.1 101"):
            connection.close()
            raise OSError("the connection was not upgraded")
        return connection

    def publish_local_keys(self) -> None:
        issuer = self.issuers["local"]
        keys = b64encode(json.dumps(issuer.documents["/keys"]).encode()).decode()
        self.mesh.configure(
            "jwt-provider",
            "local",
            Issuer=issuer.url,
            Audiences=["consul"],
            JSONWebKeySet={"Local": {"JWKS": keys}},
            Forwarding={"HeaderName": "x-claims", "PadForwardPayloadHeader": True},
            ClockSkewSeconds=3600,
            CacheConfig={"Size": 10},
        )

    def _require_tokens(self) -> None:
        """The provider `misnamed` has a host that the certificate of the key server lacks."""
        self.publish_local_keys()
        places = [
            {"Header": {"Name": "token", "ValuePrefix": "is ", "Forward": True}},
            {"QueryParam": {"Name": "token"}},
            {"Cookie": {"Name": "token"}},
        ]
        for name, host, locations in (
            ("remote", "localhost", places),
            ("misnamed", "127.0.0.1", [{"Header": {"Name": "misnamed"}}]),
        ):
            remote = {
                "URI": f"https://{host}:{KEYS}/keys.json",
                "CacheDuration": "1h",
                "RetryPolicy": {"NumRetries": 1, "RetryPolicyBackOff": {"BaseInterval": "10ms"}},
                "JWKSCluster": {
                    "TLSCertificates": {"TrustedCA": {"Filename": str(self.certificate)}}
                },
            }
            self.mesh.configure(
                "jwt-provider", name, JSONWebKeySet={"Remote": remote}, Locations=locations
            )
        admin = {"Name": "local", "VerifyClaims": [{"Path": ["user", "role"], "Value": "admin"}]}
        permissions = [
            {
                "Action": "deny",
                "HTTP": {"Header": [{"Name": "mood", "Contains": "evil", "IgnoreCase": True}]},
            },
            {"Action": "allow", "HTTP": {"PathPrefix": "/admin"}, "JWT": {"Providers": [admin]}},
            {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
        ]
        self.mesh.configure(
            "service-intentions",
            "vault",
            JWT={"Providers": [{"Name": name} for name in ("local", "remote", "misnamed")]},
            Sources=[{"Name": "web", "Permissions": permissions}],
        )
