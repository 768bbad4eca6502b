"""proconsul: service networking for several datacenters, wire-compatible with Consul."""

VERSION = "0.1.0"
"""This distribution's own version."""

__version__ = VERSION

CONSUL_VERSION = "1.22.0"
"""The release of Consul whose API this is. Programs such as Nomad choose their behaviour by it."""

WIRE_VERSION = "1.16.4"
"""The release of Consul that agents announce in gossip. Its servers enable new kinds of log entries once all
servers announce a version that can apply them, so this must not follow `CONSUL_VERSION`."""

BUILD_DATE = "1970-01-01T00:00:01Z"
"""The date that Consul reports for a build without a date."""
