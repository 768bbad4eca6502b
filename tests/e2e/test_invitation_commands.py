"""Invitations that are redeemed through a real Envoy, across a rotation of the CA and a promotion."""

import json
import subprocess
import sys
from copy import replace

import pytest

from proconsul.domain.enrolment.invitations import LINE_PREFIX, InvitationLine
from proconsul.testing.worlds import ApiError, World, Worlds
from tests.e2e.e2e_support import command, gateways_pass, settles
from tests.e2e.managed_ca import managed_spec, tls_command

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(300), pytest.mark.nightly]

_JOIN = """
import asyncio, sys
from proconsul.enrolment.client import Applicant, InvitationLine, enrol
from proconsul.pki.agent_ca import new_key, signing_request
line = InvitationLine.parse(input())
applicant = Applicant(sys.argv[1], line.roles[:1], ("10.0.0.9", 8301), signing_request(new_key()))
print("enrolled by", asyncio.run(enrol(line, applicant, (), float(sys.argv[2]))).primary_datacenter)
"""


def _join(world: World, line: InvitationLine, node: str, timeout_s: int = 60) -> str:
    """Enrols from the network of the secondary. Returns what was printed, including errors."""
    argv = [sys.executable, "-c", _JOIN, node, str(timeout_s)]
    host = world.host("dc2-g1" if line.primary_datacenter == "dc1" else "dc1-g1")
    argv = world.network.command(host, argv)
    done = subprocess.run(argv, input=line.encode(), capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def test_invitations_through_the_life_of_a_federation(worlds: Worlds) -> None:
    with worlds(managed_spec(2, 1)) as world:
        client = world.host("dc2-g1")
        acl = world.spec.acl
        secrets = [LINE_PREFIX]
        assert acl is not None
        world.api(world.host("dc1-s1")).put(
            "/v1/agent/token/replication", {"Token": acl.replication}
        )
        gateways_pass(world)

        def federation(*arguments: str, code: int = 0) -> str:
            found, text = command(world, client, "federation", *arguments, f"-token={acl.master}")
            assert found == code, text
            return text

        def invite(*arguments: str) -> InvitationLine:
            (text,) = [
                word for word in federation("invite", *arguments).split() if LINE_PREFIX in word
            ]
            secrets.append((line := InvitationLine.parse(text)).secret)
            return line

        assert "Permission denied" in command(world, client, "federation", "invite", "dc3")[1]
        assert "between 1 and" in federation("invite", "dc3", "-uses=0", code=1)
        for wrong in ({"TTL": "0s"}, {"Roles": ["root"]}, {"Use": 1}, {"Datacenter": "a.b"}):
            with pytest.raises(ApiError, match="Invalid invitation"):
                world.api(client).put(
                    "/v1/operator/federation/invitation", {"Datacenter": "dc3", **wrong}
                )

        first = invite("dc3", "-ttl=10m")
        local = replace(invite("dc2", "-role=client"), gateways=())
        assert "enrolled by dc1" in _join(world, first, "u1")
        assert "belongs to a gateway" in _join(world, local, "dc2-g1")
        assert "enrolled by dc1" in _join(world, local, "web")
        listed = json.loads(federation("invitations", "-format=json"))
        assert [(row["Status"], row["Nodes"]) for row in listed] == [
            ("open", ["u1"]),
            ("used", ["web"]),
        ]
        federation("revoke", listed[1]["ID"])
        assert "No invitation" in federation("revoke", "abc", code=1)
        assert "Give the ID" in federation("revoke", first.encode(), code=1)

        assert tls_command(world, client, "ca", "rotate")[0] == 0
        assert {"void", "revoked"} < set(federation("invitations").split())

        def names_the_rotation() -> None:
            assert "if the CA was rotated" in _join(world, first, "u2", timeout_s=1)

        settles(names_the_rotation)

        second = invite("dc3")
        settles(lambda: federation("promote", "dc2"))
        assert "before the primary changed" in _join(world, second, "u2")
        third = invite("dc3")
        assert "not known to be dead" in _join(world, third, "u1")
        assert "enrolled by dc2" in _join(world, third, "u2")
        logs = "".join(process.log.read_text() for process in world.processes())
        assert not any(secret in logs for secret in secrets)
