"""An ordinary leaf is signed on the event loop, by a CA that is parsed once. Others need a thread."""

import asyncio
from unittest import mock

import pytest

from proconsul.domain.mesh.ca.spiffe import AgentId
from proconsul.mesh.ca import signing
from proconsul.pki import ca
from proconsul.pki.certificates import load_certificate, load_key
from proconsul.pki.mesh_keys import generate
from proconsul.runtime.workers import compute
from tests.support.authority_support import CLUSTER, made_primary

AGENT = AgentId(f"{CLUSTER}.consul", "dc1", "laptop")


@pytest.mark.parametrize(
    ("ca_bits", "leaf_bits", "names", "threads"),
    [(256, 256, 1, (0, 0)), (256, 384, 1, (1, 0)), (384, 256, 1, (0, 1)), (256, 256, 80, (1, 1))],
)
async def test_only_large_keys_and_many_names_need_a_thread(
    ca_bits: int, leaf_bits: int, names: int, threads: tuple[int, int]
) -> None:
    """`threads` counts the calls for the request and for the signature."""
    primary = await made_primary(PrivateKeyType="ec", PrivateKeyBits=ca_bits)
    hosts = tuple(f"host-{number}.example.com" for number in range(names))
    subject = ca.LeafSubject(AGENT.common_name, AGENT.uri, hosts)
    request = ca.leaf_request(subject, generate("ec", leaf_bits))
    with (
        mock.patch.object(signing, "compute", wraps=compute) as checked,
        mock.patch.object(asyncio, "to_thread", wraps=asyncio.to_thread) as signed,
    ):
        leaf = await primary.signer.sign(await primary.signer.check(request))
    assert (checked.call_count, signed.call_count) == threads
    load_certificate(leaf.cert_pem).verify_directly_issued_by(load_certificate(primary.roots_pem))


async def test_each_signer_is_parsed_once() -> None:
    for primary in (await made_primary(), await made_primary()):
        with mock.patch.object(ca, "load_key", wraps=load_key) as loaded:
            leaves = [await primary.leaf(name) for name in ("web", "db")]
        assert loaded.call_count == 1
        root = load_certificate(primary.roots_pem)
        for leaf, _ in leaves:
            load_certificate(leaf.cert_pem).verify_directly_issued_by(root)
