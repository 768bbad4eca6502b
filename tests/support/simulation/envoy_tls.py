"""The mutual TLS of the model of Envoy."""

import ssl
from collections.abc import Mapping
from functools import lru_cache
from typing import Any
from urllib.parse import urlsplit

from envoy.extensions.transport_sockets.tls.v3.tls_spiffe_validator_config_pb2 import (
    SPIFFECertValidatorConfig,
)

from proconsul.mesh.envoy.resources import SECRET
from proconsul.net import trust
from proconsul.net.buffer import StreamError
from proconsul.net.tls import client_handshake, server_handshake
from tests.support.simulation import envoy_rules as rules
from tests.support.simulation.kernel import current

HANDSHAKE_S = 10.0


async def secure(
    stream: Any, socket: Any, secrets: Mapping[str, Any], *, accepts: bool
) -> tuple[Any, str]:
    """Returns the stream with TLS, and the peer's SPIFFE ID."""
    settings = rules.settings(socket)
    common = settings.common_tls_context
    deadline = current().time() + HANDSHAKE_S
    validation = common.combined_validation_context
    source = validation if common.HasField("combined_validation_context") else common
    roots = _secret(secrets, source.validation_context_sds_secret_config.name)
    leaf = _secret(secrets, common.tls_certificate_sds_secret_configs[0].name).tls_certificate
    # With Envoy's SPIFFE validator, the roots are those of its trust domains. Ours all have the same.
    spiffe = SPIFFECertValidatorConfig()
    roots.validation_context.custom_validator_config.typed_config.Unpack(spiffe)
    domains = {domain.name: domain.trust_bundle for domain in spiffe.trust_domains}
    authority = next(iter(domains.values()), roots.validation_context.trusted_ca)
    sources = authority, leaf.certificate_chain, leaf.private_key
    context = _context(accepts, *(source.inline_string for source in sources))
    if accepts:
        stream = await server_handshake(stream, context, deadline=deadline)
    else:
        context.set_alpn_protocols(list(common.alpn_protocols))
        stream = await client_handshake(
            stream, context, deadline=deadline, server_name=settings.sni or None, needed_name=None
        )
    peer = dict(stream._ssl.getpeercert()["subjectAltName"]).get("URI", "")
    names = [
        *validation.default_validation_context.match_typed_subject_alt_names,
        *roots.validation_context.match_typed_subject_alt_names,
    ]
    is_foreign = bool(domains) and urlsplit(peer).netloc not in domains
    if is_foreign or (names and not any(rules.matches(name.matcher, peer) for name in names)):
        stream.abort()
        raise StreamError(f"the certificate of {peer} is not accepted")
    return stream, peer


def _secret(secrets: Mapping[str, Any], name: str) -> Any:
    if name not in secrets:
        raise StreamError(f"no Secret {name}")
    return rules.decode(SECRET, secrets[name].body)


@lru_cache(64)
def _context(accepts: bool, roots: str, chain: str, key: str) -> ssl.SSLContext:
    if accepts:
        context = trust.server_context([roots], verify=True)
        context.num_tickets = 0
    else:
        context = trust.client_context([roots], check_name=False)
    trust.load_pair(context, chain, key)
    return context
