"""The three ways in which agents get their certificates: `agent_ca`, `auto_encrypt` and `auto_config`."""

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import Annotated

from proconsul.domain.enrolment.auto_config import IntroRules
from proconsul.settings.declare import Block, Setting, SettingGroup, derived


class AgentCaSection(SettingGroup, frozen=True):
    """If `enabled`, the servers sign and renew the certificates of agents."""

    block = Block("agent_ca.{}", debug="")

    enabled: bool = False
    """Uses and renews the certificate in the data directory, and verifies all connections between agents. It
    excludes `auto_encrypt` and your own files, except in `tls.https`."""
    cert_ttl_s: float = 30 * 24 * 3600.0
    """On servers: the lifetime of the certificates that they sign, from `10s` to `8760h`. Below `12h`, the
    log may warn of their expiry before they are due."""
    invitation: Annotated[str, Setting(secret=True)] = ""
    """On servers: a line from `federation invite`, with which the server enrols itself at its first start. It
    then uses its own tokens, and the files in `tls.defaults` apply only to HTTPS and gRPC. This is for
    [Kubernetes](../how-to/kubernetes.md)."""


class AutoEncryptSection(SettingGroup, frozen=True):
    """Clients with `tls` get their certificates from servers with `allow_tls`."""

    block = Block("auto_encrypt.{}", debug="AutoEncrypt{}")

    allow_tls: bool = False
    """On servers: signs and accepts such certificates. It turns on `connect.enabled`."""
    tls: bool = False
    """On clients: requests and renews a certificate, with the agent token."""
    dns_san: Annotated[tuple[str, ...], Setting(debug="AutoEncryptDNSSAN")] = ()
    """Further DNS names for the certificate."""
    ip_san: Annotated[
        tuple[IPv4Address | IPv6Address, ...],
        Setting(written_as=tuple[str, ...], debug="AutoEncryptIPSAN"),
    ] = ()
    """Further IP addresses for the certificate."""


class IntroAuthorization(SettingGroup, frozen=True):
    """The keys from which `IntroRules` are made. Most are those of a JWT auth method."""

    block = Block("auto_config.authorization.static.{}")

    enabled: Annotated[bool, Setting("auto_config.authorization.enabled")] = False
    """Answers such requests."""
    jwt_validation_pub_keys: tuple[str, ...] = ()
    """The issuer's public keys, as PEM. Set this, `jwks_url` or `oidc_discovery_url`."""
    jwks_url: str = ""
    """The URL of the issuer's key set."""
    jwks_ca_cert: str = ""
    """The CA of `jwks_url` as PEM, instead of the system's authorities."""
    oidc_discovery_url: str = ""
    """The issuer's URL, from which OIDC discovery finds the keys."""
    oidc_discovery_ca_cert: str = ""
    """The CA of `oidc_discovery_url` as PEM."""
    jwt_supported_algs: tuple[str, ...] = ()
    """The accepted signature algorithms, such as `ES256`. Default: all asymmetric ones."""
    bound_issuer: str = ""
    """The required `iss` claim."""
    bound_audiences: tuple[str, ...] = ()
    """The `aud` claim must contain one of these."""
    claim_mappings: Mapping[str, str] = {}
    """Maps claims to names, which assertions use as `value.NAME`."""
    list_claim_mappings: Mapping[str, str] = {}
    """Maps claims that are lists to names, which assertions use as `list.NAME`."""
    claim_assertions: tuple[str, ...] = ()
    """[Filter expressions](http-api.md#filters) that must all be true. `${node}` is the client's name."""
    clock_skew_leeway_s: float = 0.0
    """How much the issuer's clock may differ. A negative leeway is none. Default: 60 seconds."""
    expiration_leeway_s: float = 0.0
    """The assumed lifetime of a JWT without `exp`. Default: 150 seconds."""
    not_before_leeway_s: float = 0.0
    """How long before `exp` a JWT without `nbf` and `iat` is valid. Default: 150 seconds."""
    allow_reuse: bool = True
    """`false` is refused, because a JWT works until it expires."""


class AutoConfigSection(SettingGroup, frozen=True):
    """Clients with `enabled` get their settings from servers with `rules`."""

    block = Block("auto_config.{}", debug="")

    enabled: bool = False
    """Requests the settings at the start."""
    intro_token: Annotated[str, Setting(secret=True)] = ""
    """The JWT. `CONSUL_INTRO_TOKEN` overrides it."""
    intro_token_file: str = ""
    """A file with the JWT."""
    server_addresses: tuple[str, ...] = ()
    """The servers to ask."""
    dns_sans: tuple[str, ...] = ()
    """Further DNS names for the client's certificate."""
    ip_sans: tuple[str, ...] = ()
    """Further IP addresses for the client's certificate."""
    rules: Annotated[IntroRules | None, derived(IntroAuthorization)] = None
