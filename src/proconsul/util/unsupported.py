"""The features of Consul that proconsul does not have, and the names by which input asks for them.

Decoders, routes and commands take their errors from here. docs/reference/divergence.md has a row for
each feature.
"""


def enterprise(features: str) -> str:
    """Returns the error for a feature of Consul Enterprise, whose name is a plural."""
    return f"{features} are a Consul Enterprise feature"


NAMESPACES = enterprise("Namespaces")
PARTITIONS = enterprise("Partitions")
SAMENESS_GROUPS = enterprise("Sameness groups")
NAMED_PORTS = enterprise("Named ports in the mesh")
CREDENTIALS = enterprise("Credentials that a gateway adds to calls")
LAMBDA = "AWS Lambda is not supported: call the function's URL through a terminating gateway"
LAMBDA_EXTENSION = "builtin/aws/lambda"
EXTENSION_SETTINGS = "Some settings of Envoy extensions are not supported: change them"
PROXY_EXTENSIONS = (
    "Envoy extensions in a registration are not supported: set them in service-defaults"
)
RESOURCE_API = "The v2 resource API is not supported: use the catalog and config entries"
LOGINS = "Logins of this kind are not supported: use the type jwt, or oidc with global tokens"
CA_PROVIDER = (
    "This CA is not supported: change to the built-in one, or to Vault with a supported login"
)
FEATURE_GATES = (
    "There are no feature gates, because Consul's experimental features are not supported"
)
TEMPLATES = "Expressions in query templates are not supported: use variables and Template.Regexp"
JWT_SETTINGS = "Some settings of JWT providers are not supported: change them"
PROXY_TLS_MODE = "MutualTLSMode in a registration is not supported: set it in service-defaults"
ROUTE_CERTIFICATES = (
    "Certificates in routes are not supported: give each Hostname a listener with TLS.SDS"
)
COLLECTOR = "The telemetry collector of HCP is not supported: use envoy_extra_stats_sinks_json"
COLLECTOR_SETTING = "envoy_telemetry_collector_bind_socket_dir"

KINDS = {
    "sameness-group": SAMENESS_GROUPS,
    "control-plane-request-limit": enterprise("Request limits by IP address"),
    "inference-gateway": "Inference gateways are not supported: use a terminating gateway",
    "rate-limit": "Global rate limits are not supported: set limits.request_limits on the servers",
}
"""Kinds of config entries."""

_TENANCY = {
    "namespace": NAMESPACES,
    "destinationnamespace": NAMESPACES,
    "sourcens": NAMESPACES,
    "destinationns": NAMESPACES,
    "partition": PARTITIONS,
    "sourcepartition": PARTITIONS,
    "destinationpartition": PARTITIONS,
}
_FIELDS = {
    **_TENANCY,
    "samenessgroup": SAMENESS_GROUPS,
    "sourcesamenessgroup": SAMENESS_GROUPS,
    "namespacerules": NAMESPACES,
    "envoyextensions": PROXY_EXTENSIONS,
    "ratelimits": enterprise("Rate limits of services"),
    "prioritizebylocality": enterprise("Priorities by locality"),
    "failoverpolicy": enterprise("Failover policies"),
    "peername": "Only a cluster peering writes the rows of a peer: omit PeerName",
    "destinationport": NAMED_PORTS,
    "localserviceports": NAMED_PORTS,
    "authmethodnamespace": NAMESPACES,
    "ai": "The roles and limits of AI services are not supported: remove the field AI",
    "credential": CREDENTIALS,
    "credentialinjection": CREDENTIALS,
    "extproc": enterprise("External processors"),
}
"""Fields of any struct, in lower case and without underscores."""


def explain_field(key: str) -> str:
    """Returns the error for a field that belongs to a missing feature, and "" for other fields."""
    return _FIELDS.get(key.lower().replace("_", ""), "")


def explain_path(path: str) -> str:
    """Returns the error for the first field of a missing feature in a dotted path, or ""."""
    return next(filter(None, map(explain_field, path.split("."))), "")


def asks_nothing(key: str, value: object) -> bool:
    """Returns True if a field of a missing feature is empty, or names the only namespace or partition."""
    reason = explain_field(key)
    return bool(reason) and (
        _is_empty(value) or (value == "default" and reason in {NAMESPACES, PARTITIONS})
    )


def names_other_tenant(key: str, value: object) -> bool:
    """Returns True if a field names a namespace or a partition that does not exist."""
    name = key.lower().replace("_", "")
    if name not in _TENANCY or value in (None, "", "default"):
        return False
    return not (name.endswith("ns") and "*" in str(value))  # intentions validate their wildcards


def _is_empty(value: object) -> bool:
    if isinstance(value, dict):
        value = list(value.values())
    return all(map(_is_empty, value)) if isinstance(value, list) else not value
