"""Changes of the built-in CA's settings, and the way out of wrong ones."""

from contextlib import suppress
from typing import Any
from unittest.mock import patch

import pytest

from proconsul.app.server import Server
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.config import HOUR_NS
from proconsul.domain.options import DCSpecificRequest
from proconsul.pki.certificates import facts_of
from proconsul.rpc import methods
from proconsul.telemetry.metrics import Metrics
from tests.support.authority_support import accepted, made_primary, made_secondary
from tests.support.server_support import running, server_config

pytestmark = pytest.mark.deadline(20)


ROOTS = DCSpecificRequest(datacenter="dc1", require_consistent=True)


@pytest.mark.ci
@pytest.mark.parametrize("commands", range(1, 9))
async def test_another_key_type_rotates_the_root_wherever_the_leader_is_killed(
    commands: int,
) -> None:
    """Consul #10330."""
    primary = await made_primary()
    before = primary.roots_pem
    apply = primary.apply
    last = primary.index + commands
    usual_id = primary.ca.provider().id

    async def dies(*command: Any) -> Any:
        if primary.index >= last:
            raise TimeoutError
        return await apply(*command)

    with patch.object(primary, "apply", dies), suppress(TimeoutError):
        await primary.rotate(PrivateKeyBits=384)
    await primary.ca.initialize_primary()
    await primary.rotate(PrivateKeyBits=384)
    root = primary.ca.active_root()
    assert root.private_key_bits == 384
    assert accepted(*await primary.leaf(), before)
    assert accepted(*await primary.leaf(), root.root_cert)
    assert list(primary.store.tables.ca_provider_states) == [usual_id]


async def test_another_key_type_renews_the_intermediate_of_a_secondary() -> None:
    """Consul #9009."""
    primary = await made_primary()
    secondary = await made_secondary(primary)
    await secondary.rotate(PrivateKeyBits=384)
    await secondary.secondary_of(primary).adopt(await primary.roots(ROOTS))
    assert facts_of(secondary.ca.provider().signing_pem).key_bits == 384
    assert accepted(*await secondary.leaf(), primary.roots_pem)


async def test_a_forced_rotation_is_not_cross_signed() -> None:
    """Consul #9672."""
    primary = await made_primary()
    before = primary.roots_pem
    config = {"PrivateKeyBits": 384}
    await primary.ca.update_configuration(
        ca.CAConfiguration(provider="consul", config=config, force_without_cross_signing=True)
    )
    assert not accepted(*await primary.leaf(), before)
    assert accepted(*await primary.leaf(), primary.roots_pem)


async def test_expired_intermediates_are_pruned() -> None:
    """Consul #14429."""
    primary = await made_primary()
    await primary.rotate()
    for days, certificates in ((6, 2), (2, 1)):
        primary.now_ns += days * 24 * HOUR_NS
        await primary.ca.prune(primary.believed_clock())
        assert (await primary.leaf())[0].cert_pem.count("BEGIN") == certificates


async def test_a_server_with_a_wrong_key_leads_and_accepts_a_root_without_a_newline() -> None:
    """Consul #9498, #10411."""
    own = (await made_primary()).ca.provider().state
    assert own is not None
    wrong = {"PrivateKey": "x"}
    server = Server(
        server_config("s1", bootstrap=True, connect_enabled=True, ca_config=wrong), Metrics()
    )
    async with running(server):
        assert not (await server.call(methods.CONNECT_CA_ROOTS, ROOTS)).roots
        settings = {"PrivateKey": own.private_key, "RootCert": own.root_cert.strip()}
        config = ca.CAConfiguration(provider="consul", config=settings)
        await server.call(
            methods.CONNECT_CA_CONFIGURATION_SET, ca.CARequest(datacenter="dc1", config=config)
        )
        roots = (await server.call(methods.CONNECT_CA_ROOTS, ROOTS)).roots
        assert [root.root_cert for root in roots or ()] == [own.root_cert]
