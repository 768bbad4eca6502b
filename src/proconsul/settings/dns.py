"""The settings of the DNS interface."""

from collections.abc import Mapping
from typing import Annotated

from proconsul.settings.declare import Block, Setting, SettingGroup
from proconsul.settings.rules import NOT_NEGATIVE, one_of
from proconsul.util.defaults import DOMAIN

_STRATEGY = one_of(
    ("", "sequential", "random"),
    '{key}: invalid strategy: "{value}"',
    'Use "sequential" or "random"',
)


class Soa(SettingGroup, frozen=True):
    block = Block("dns_config.soa.{}", debug="DNSSOA.{}", reloadable=True)

    refresh: int = 3600
    """The refresh interval in the SOA record, in seconds."""
    retry: int = 600
    """The retry interval in the SOA record, in seconds."""
    expire: int = 86400
    """The expiry time in the SOA record, in seconds."""
    min_ttl: Annotated[int, Setting(debug="DNSSOA.Minttl")] = 0
    """How many seconds resolvers may cache that a name does not exist."""


class Dns(SettingGroup, frozen=True):
    block = Block("dns_config.{}", debug="DNS{}", reloadable=True)

    allow_stale: bool = True
    """Lets any server answer, and not only the leader."""
    max_stale_s: float = 87600 * 3600.0
    """Asks the leader if a stale result is older than this."""
    node_ttl_s: float = 0.0
    """The TTL of answers about nodes."""
    service_ttl_s: Mapping[str, float] = {}
    """The TTL of answers by service name. A name that ends with `*` is a prefix. Services without a match
    have TTL 0."""
    only_passing: bool = False
    """Also leaves out instances with a warning. Critical ones are always left out."""
    a_record_limit: Annotated[int, Setting(rule=NOT_NEGATIVE)] = 0
    """The most A or AAAA records in an answer. 0 is no limit."""
    udp_answer_limit: Annotated[int, Setting(rule=NOT_NEGATIVE)] = 3
    """The most records in a UDP answer to a client without EDNS, up to 8."""
    enable_truncate: bool = False
    """Sets the TC flag on a shortened UDP answer, so that the client asks again over TCP."""
    disable_compression: bool = False
    """Does not compress the names in answers."""
    enable_additional_node_meta_txt: Annotated[bool, Setting(debug="DNSNodeMetaTXT")] = True
    """Adds a node's metadata as TXT records to the additional section."""
    recursor_strategy: Annotated[str, Setting(rule=_STRATEGY)] = "sequential"
    """The order in which the `recursors` are tried: `sequential` or `random`."""
    recursor_timeout_s: float = 2.0
    """How long to wait for each of the `recursors`."""
    use_cache: bool = False
    """Answers from the agent's cache."""
    cache_max_age_s: float = 0.0
    """With `use_cache`, older results are fetched again. 0 is no limit."""
    soa: Soa = Soa()

    # Topic: Queries
    domain: Annotated[str, Setting("{}", reloadable=False)] = f"{DOMAIN}."
    """The DNS domain that the agent answers for. It is also part of the names in servers' certificates."""
    alt_domain: Annotated[str, Setting("{}", reloadable=False)] = ""
    """A second DNS domain with the same content."""
    recursors: Annotated[tuple[str, ...], Setting("{}")] = ()
    """DNS servers to which questions outside these domains are forwarded, in this order."""
