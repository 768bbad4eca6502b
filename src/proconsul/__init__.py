"""proconsul: service networking for several datacenters, wire-compatible with Consul.

PYTEST_DONT_REWRITE: the package has a plugin, so pytest would warn if a program has imported it first.
"""

VERSION = "0.6.0"
"""This distribution's own version. The wheel and the Debian packages take it from here."""

__version__ = VERSION

CONSUL_VERSION = "1.22.0"
"""The release of Consul whose API this is. Programs such as Nomad choose their behaviour by it."""

WIRE_VERSION = "1.8.7"
"""The release of Consul that agents announce in gossip. Servers raise it beside a later Consul."""

BUILD_DATE = "1970-01-01T00:00:01Z"
"""The date that Consul reports for a build without a date."""
