"""The text that a person reads at the entrance is true, can be copied, and stays text."""

import re
import shlex

import pytest

from proconsul.domain.acl.redirects import SignInUrl, checked_auth_url
from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.mesh.reach import Presence, ReachedService, ReachList
from proconsul.mesh.entrance import wording
from proconsul.mesh.entrance.listing import format_list
from proconsul.mesh.entrance.visit import Obstacle, SshTarget, Visitor
from proconsul.util.command_errors import CommandError

CARL = Visitor("carl", "contractor", "", ("10.0.0.7", 50000), ("10.0.0.1", 2222), "carl")
HOSTILE = [
    "a\x1b[2Jb",
    "a;reboot",
    "$(id)",
    "`id`",
    "a\nb",
    "a b",
    "a\u202eb",
    "a\x9bb",
    "{target}",
]


def commands(visitor: Visitor, *ports: int) -> list[str]:
    rows = (ReachedService("plc", "f1", Presence.UP, (port,) if port else ()) for port in ports)
    return re.findall(r"^    (.*)", format_list(visitor, ReachList(tuple(rows))), re.MULTILINE)


def test_each_command_has_a_local_port_of_its_own_that_needs_no_root() -> None:
    assert commands(CARL, 80, 8080, 5432, 550, 0, 22) == [
        "ssh -N -p 2222 -L 8080:plc.f1:80 carl@10.0.0.1",
        "ssh -N -p 2222 -L 8000:plc.f1:8080 carl@10.0.0.1",
        "ssh -N -p 2222 -L 5432:plc.f1:5432 carl@10.0.0.1",
        "ssh -N -p 2222 -L 8001:plc.f1:550 carl@10.0.0.1",
        "ssh -N -p 2222 -L 8002:plc.f1:PORT carl@10.0.0.1",
        "ssh -J carl@10.0.0.1:2222 USER@plc.f1",
    ]


@pytest.mark.parametrize(
    ("hers", "ours", "jump"),
    [
        ("8.8.8.8", "10.0.0.1", "carl@HOST:22"),
        ("8.8.8.8", "9.9.9.9", "carl@9.9.9.9:22"),
        ("::ffff:8.8.8.8", "::ffff:9.9.9.9", "carl@9.9.9.9:22"),
        ("::1", "::1", "carl@[::1]:22"),
    ],
)
def test_the_entrance_is_named_by_an_address_that_she_can_use(
    hers: str, ours: str, jump: str
) -> None:
    [command] = commands(CARL._replace(address=(hers, 50000), local_address=(ours, 22)), 22)
    assert shlex.split(command) == ["ssh", "-J", jump, "USER@plc.f1"]


def test_her_own_name_is_one_word_for_a_shell() -> None:
    [command] = commands(CARL._replace(user="o'neill!@example.com"), 502)
    assert shlex.split(command)[-1] == "o=neill!@example.com@10.0.0.1"


@pytest.mark.parametrize("name", HOSTILE)
def test_names_and_errors_from_others_bring_neither_escapes_nor_shell_syntax(name: str) -> None:
    rows = (ReachedService(name, "f1", Presence.UP), ReachedService("plc", name, Presence.UP))
    listed = format_list(CARL, ReachList((*rows, ReachedService("*", name))))
    assert "ssh -" not in listed
    assert "Left out, because ssh cannot pass their names on: 2." in listed
    target = SshTarget.parse(name, 80)
    lines = [
        *listed.split("\n"),
        *(wording.reason(obstacle, target) for obstacle in Obstacle),
        *(
            wording.failure(ReachedService(presence=presence), target).message
            for presence in Presence
        ),
        wording.no_sign_in(CommandError(name)).split("\n")[0],
    ]
    assert all(re.fullmatch(r"[ -~]*", line) and not {*"$`"} & {*line} for line in lines)


def test_a_list_claims_that_there_is_nothing_only_if_that_is_known() -> None:
    assert "nothing that you may reach" in format_list(CARL, ReachList())
    for found in (ReachList(is_cut=True), ReachList((ReachedService("*", "f1"),))):
        assert "nothing" not in format_list(CARL, found)


def test_she_is_told_when_her_access_and_her_sign_in_end() -> None:
    access = SshAccess("ada", (), "support", expires_s=1901232000)
    assert wording.welcome(access) == (
        "Welcome, ada. Your access as support lasts until 2030-04-01 00:00 UTC.\n"
    )
    signed_in = SshAccess("ada", (), "support", 1901232000, "staff", 1800000000)
    assert "Your sign-in ends at 2027-01-15 08:00 UTC" in wording.welcome(signed_in)


def test_the_providers_own_address_is_not_taken_for_its_response() -> None:
    assert not SignInUrl.parse("https://id.example/auth?response_type=code&state=s").is_response
    assert SignInUrl.parse(" http://localhost:8550/oidc/callback?state=s&code=c#x ").code() == "c"
    with pytest.raises(CommandError, match="refused the sign-in: access_denied"):
        SignInUrl.parse("/oidc/callback?state=s&error=access_denied").code()
    with pytest.raises(CommandError):
        checked_auth_url("https://id.example/\r\nSet-Cookie: a=b")


def test_a_user_of_putty_is_told_how_the_commands_differ() -> None:
    found = ReachList((ReachedService("plc", "f1", Presence.UP, (502,)),))
    assert "plink, write -P for -p" in format_list(CARL, found)
