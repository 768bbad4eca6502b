"""The settings of health checks and of the service mesh."""

from collections.abc import Mapping
from ipaddress import IPv4Network
from typing import Annotated, Any

from proconsul.settings.declare import Block, Setting, SettingGroup, derived
from proconsul.settings.rules import InvalidValueError, positive
from proconsul.util.naming import go_name

_OUTPUT_SIZE = positive(
    "Set discard_check_output = true",
    "{key} must be positive, to discard check output use the discard_check_output flag",
)
_CA_KEYS = {
    "root_pki_path": "RootPKIPath",
    "intermediate_pki_path": "IntermediatePKIPath",
    "existing_arn": "ExistingARN",
    "csr_max_per_second": "CSRMaxPerSecond",
    "csr_max_concurrent": "CSRMaxConcurrent",
}
"""Go's names for keys of `connect.ca_config` that do not follow the general rule."""


def _go_names(_key: str, config: Mapping[str, Any]) -> dict[str, Any]:
    return {k if k[:1].isupper() else _CA_KEYS.get(k) or go_name(k): v for k, v in config.items()}


def _virtual_range(key: str, cidr: str) -> str:
    if not cidr:
        return cidr
    remedy = 'Choose unused addresses with a prefix from /4 to /29, such as "198.18.0.0/15"'
    try:
        network = IPv4Network(cidr, strict=False)
    except ValueError:
        raise InvalidValueError(f"{key} is no IPv4 range: {cidr}", remedy) from None
    special = map(IPv4Network, ("0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/4"))
    if not 4 <= network.prefixlen <= 29 or any(map(network.overlaps, special)):
        raise InvalidValueError(f"{key} cannot be {cidr}", remedy)
    return str(network)


def _provider(key: str, name: str) -> str:
    remedy = 'Use "consul" or "vault"'
    if name == "aws-pca":
        raise InvalidValueError(f'{key} "{name}" is not supported yet', remedy)
    if name not in ("", "consul", "vault"):
        raise InvalidValueError(f"{name} is not a valid CA provider", remedy)
    return name


class Checks(SettingGroup, frozen=True):
    """How the agent runs its own checks."""

    # Topic: Services and checks
    enable_local_script_checks: bool = False
    """Allows script and Docker checks in configuration files. Default: as `enable_script_checks`."""
    enable_script_checks: Annotated[bool, Setting(debug="EnableRemoteScriptChecks")] = False
    """Also allows such checks over HTTP. **Every caller that may register a check can then run commands as
    the agent's user**."""
    enable_agent_tls_for_checks: bool = False
    """Checks that use TLS trust the agent's CA and present its certificate."""
    output_max_size: Annotated[int, Setting("check_{}", debug="Check{}", rule=_OUTPUT_SIZE)] = 4096
    """The bytes of a check's output that are kept."""
    update_interval_s: Annotated[float, Setting("check_{}", debug="Check{}")] = 300.0
    """How long a new output may wait to be written to the catalog. A new status is written immediately."""
    discard_output: Annotated[
        bool, Setting("discard_check_output", debug="DiscardCheckOutput", reloadable=True)
    ] = False
    """Does not store the output of checks, which saves writes if it changes often."""
    deregister_interval_min_s: Annotated[float, derived(debug="Check{}")] = 60.0
    reap_interval_s: Annotated[float, derived(debug="Check{}")] = 30.0


class PeeringSettings(SettingGroup, frozen=True):
    """Cluster peering, which shares chosen services with other clusters."""

    block = Block("peering.{}", debug="Peering{}")

    enabled: bool = True
    """On servers, allows peerings. Without it, their endpoints return an error and existing peerings have no
    stream. Their data stays, so delete them first."""
    max_import_bytes: Annotated[
        int, Setting(debug="", rule=positive("Remove it to get 128 MiB"))
    ] = 128 << 20
    """On servers, the limit for the estimated memory of one peer's catalog. Further instances are refused."""


class Connect(SettingGroup, frozen=True):
    """The service mesh and its CA. The keys of `ca_config` have Go's names, such as `LeafCertTTL`."""

    block = Block("connect.{}", debug="Connect{}")

    enabled: bool = True
    """Runs the mesh's CA, which sidecars and gateways need."""
    enable_mesh_gateway_wan_federation: Annotated[
        bool, Setting(debug="ConnectMeshGatewayWANFederationEnabled")
    ] = False
    """Sends gossip and RPC for other datacenters through mesh gateways. It needs TLS."""
    virtual_ip_cidr_v4: Annotated[
        str, Setting(rule=_virtual_range, debug="ConnectVirtualIPCIDRv4")
    ] = ""
    """On servers: the [range of virtual IPs](../how-to/proxies.md#virtual-ips). Default: the
    range in use, at first `"240.0.0.0/4"`."""
    ca_provider: Annotated[str, Setting(rule=_provider)] = ""
    """`consul` for the built-in CA, or [`vault`](../how-to/integrations.md#vault-as-the-meshs-ca). Default:
    the built-in CA."""
    ca_config: Annotated[Mapping[str, Any], Setting(rule=_go_names, debug="", secret=True)] = {}
    """The [settings of the CA](#settings-of-the-meshs-ca). Like the provider, they count only until the
    datacenter has a CA."""
