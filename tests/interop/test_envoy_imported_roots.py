"""Envoy loads every root that the importer stores, however a peer has damaged it."""

import ssl
import warnings
from contextlib import suppress
from pathlib import Path

import pytest
from envoy.config.cluster.v3 import cluster_pb2
from envoy.extensions.transport_sockets.tls.v3 import tls_pb2

from proconsul.domain.errors import DomainError
from proconsul.mesh.envoy.resources import ResourceSet, XdsResource, pack
from proconsul.peering.import_checks import read_bundle
from tests.interop.envoy_validation import validation_errors
from tests.support.peer_support import EAST, bundle, root

pytestmark = [pytest.mark.peer, pytest.mark.ci]


def test_envoy_loads_all_damaged_roots_that_are_accepted(tmp_path: Path) -> None:
    der = ssl.PEM_cert_to_DER_cert(root(EAST))
    accepted: list[str] = []
    with warnings.catch_warnings(action="ignore"):  # as in production, where they are not errors
        for at, byte in enumerate(der):
            for other in {byte ^ 1, byte ^ 4, byte ^ 0x80}:
                pem = ssl.DER_cert_to_PEM_cert(der[:at] + bytes([other]) + der[at + 1 :])
                with suppress(DomainError):
                    accepted += read_bundle(bundle(EAST, pem)[2], "east").root_pems or ()
    context = tls_pb2.UpstreamTlsContext()
    context.common_tls_context.validation_context.trusted_ca.inline_string = "".join(accepted)
    cluster = cluster_pb2.Cluster(
        name="east", transport_socket={"name": "tls", "typed_config": pack(context)}
    )
    assert len(accepted) > 100
    assert not validation_errors(ResourceSet.of([XdsResource.of("east", cluster)]), tmp_path)
