"""The operations for the mesh's CA, its certificates and its virtual IPs."""

from proconsul.domain.mesh.ca.types import CAConfiguration, IssuedCert
from proconsul.domain.mesh.virtual_ips import ManualVIPsRequest
from proconsul.interfaces.http import connect, coordinate, virtual_ips
from proconsul.interfaces.http.operation import (
    PRESENCE,
    ApiOperation,
    Media,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.shapes.mesh import (
    CARootList,
    ConnectAuthorization,
    TrustAnchorBundle,
    VirtualIPAssignment,
)
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="mesh.ca_roots",
        route="GET /v1/connect/ca/roots",
        handler=coordinate.ca_roots,
        cost=Cost.POINT,
        description=(
            "Returns the mesh's trusted roots. The response has `TrustDomain`, `ActiveRootID`, and "
            "`Roots` with each `RootCert` and its `IntermediateCerts`."
        ),
        needs=[],
        supports=Supports.READ_OPTIONS,
        traits=Trait.IGNORES_NAMESPACE | Trait.ERRORS_HAVE_INDEX,
        parameters=[
            QueryParameter(
                "pem",
                bool,
                "`true` returns only the certificates, as PEM",
                returns=Media("application/pem-certificate-chain"),
            )
        ],
        returns=CARootList,
    ),
    ApiOperation(
        id="mesh.ca_configuration",
        route="GET /v1/connect/ca/configuration",
        handler=connect.configuration,
        cost=Cost.POINT,
        description=(
            "Returns the `Provider` and the `Config` of the mesh's CA. They may contain its "
            "private key or Vault's token."
        ),
        needs=["operator:write"],
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.IGNORES_NAMESPACE,
        returns=CAConfiguration,
    ),
    ApiOperation(
        id="mesh.set_ca_configuration",
        route="PUT /v1/connect/ca/configuration",
        handler=connect.set_configuration,
        cost=Cost.SIGNING,
        description=(
            "Replaces the configuration of the mesh's CA. `Config` has its "
            "[settings](settings.md#settings-of-the-meshs-ca). In the primary, another provider, "
            "key or type of key rotates the root. With `ForceWithoutCrossSigning`, the old root "
            "does not sign the new one."
        ),
        needs=["operator:write"],
        supports=Supports.DC,
        traits=Trait.IGNORES_NAMESPACE,
        body=connect.CAConfigurationUpdate,
        returns=None,
        example_body='{"Provider": "consul", "Config": {"LeafCertTTL": "48h"}}',
    ),
    ApiOperation(
        id="agent.ca_roots",
        route="GET /v1/agent/connect/ca/roots",
        handler=coordinate.agent_ca_roots,
        cost=Cost.POINT,
        description="Returns the mesh's trusted roots from the agent's cache.",
        needs=[],
        supports=Supports.DC | Supports.BLOCKING | Supports.CACHED,
        traits=Trait.IGNORES_NAMESPACE | Trait.ERRORS_HAVE_INDEX,
        returns=CARootList,
    ),
    ApiOperation(
        id="agent.ca_anchors",
        route="GET /v1/agent/connect/ca/anchors",
        handler=connect.anchors,
        cost=Cost.POINT,
        description=(
            "Returns the roots with name constraints that [exclude removed datacenters and revoked "
            "machines](../design/envoy.md#trust-anchors). Consul lacks it, and its servers lead to 404."
        ),
        needs=[],
        supports=Supports.DC | Supports.BLOCKING,
        parameters=[
            QueryParameter(
                "counts-only",
                PRESENCE,
                "Returns only `Cutoffs` and `Called`, from the agent's cache and without blocking",
            )
        ],
        returns=TrustAnchorBundle,
    ),
    ApiOperation(
        id="agent.leaf_certificate",
        route="GET /v1/agent/connect/ca/leaf/:service",
        handler=connect.leaf,
        cost=Cost.SIGNING,
        description=(
            "Returns a certificate for a service. The response has `CertPEM`, `PrivateKeyPEM`, "
            "`ServiceURI` and `ValidBefore`. A blocking query returns when the agent has renewed "
            "it."
        ),
        needs=["service:write on the service"],
        supports=Supports.DC | Supports.BLOCKING | Supports.CACHED,
        parameters=[
            QueryParameter("renew", bool, "Replaces the agent's cached certificate first"),
            QueryParameter(
                "person", str, "For whom an SSH entrance calls. Its token needs no `service:write`"
            ),
            QueryParameter("target", str, "What a person calls, for the history"),
            QueryParameter(
                "outcome", str, "With `target`: `connected`, `refused`, `failed` or `forwarding`"
            ),
        ],
        returns=IssuedCert,
    ),
    ApiOperation(
        id="agent.authorize",
        route="POST /v1/agent/connect/authorize",
        handler=connect.authorize,
        cost=Cost.ROWS,
        description=(
            "Says whether the owner of a certificate may connect to a native service. The response "
            "has `Authorized` and a `Reason`. The service must verify the certificate itself. In a "
            "datacenter with cluster peers, a certificate of another trust domain is denied."
        ),
        needs=["service:write on the destination"],
        body=connect.ConnectAuthorizeRequest,
        returns=ConnectAuthorization,
        example_body=(
            '{"Target": "db", "ClientCertURI": "spiffe://$TRUST_DOMAIN/ns/default/dc/dc1/svc/shop"}'
        ),
    ),
    ApiOperation(
        id="mesh.assign_virtual_ips",
        route="PUT /v1/internal/service-virtual-ip",
        handler=virtual_ips.assign,
        cost=Cost.WRITE,
        description=(
            "Replaces the additional virtual IPs of a service, for transparent proxies. The "
            "response says whether the service was `Found`, and from which services they were "
            "taken (`UnassignedFrom`)."
        ),
        needs=["mesh:write"],
        supports=Supports.DC,
        body=ManualVIPsRequest,
        returns=VirtualIPAssignment,
        example_body='{"Service": "web", "ManualVIPs": ["10.96.0.7"]}',
    ),
)
