"""Public keys are read as people save them, and a person's row merges setting by setting."""

import textwrap
from copy import replace

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from proconsul.cli.acl.ssh_people import command_lines
from proconsul.domain.acl.people import name_of_ssh_user
from proconsul.domain.acl.ssh_keys import SshKeyError, fingerprint, read_public_keys
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.removed_people import PersonRemoval, ssh_access_of
from proconsul.domain.federation.ssh_grants import Dated, SshGrant
from tests.support.ssh_keys import ed25519_point, public_key, rsa_key, wire_key

KEY = public_key("laptop")
OTHER = public_key("desk")
POINT = (
    ec.derive_private_key(7, ec.SECP256R1())
    .public_key()
    .public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
)


def as_putty(key: str) -> str:
    body = textwrap.fill(key.split()[1], 64)
    header = 'Comment: "a long one, which is \\\ncontinued"'
    return f"---- BEGIN SSH2 PUBLIC KEY ----\n{header}\n{body}\n---- END SSH2 PUBLIC KEY ----\n"


@pytest.mark.parametrize(
    "key",
    [
        KEY,
        rsa_key(2048),
        wire_key("ecdsa-sha2-nistp256", b"nistp256", POINT),
        wire_key("sk-ssh-ed25519@openssh.com", ed25519_point("stick"), b"ssh:"),
        wire_key("sk-ecdsa-sha2-nistp256@openssh.com", b"nistp256", POINT, b"ssh:"),
    ],
    ids=lambda key: key.split()[0],
)
def test_a_key_is_read_in_both_formats(key: str) -> None:
    for text in f"{key} Zoë's ssh-key\n", as_putty(key), as_putty(key).replace("\n", "\r\n"):
        assert read_public_keys(text) == (key,)


def test_joined_files_give_each_key_once() -> None:
    text = f"# Carl\n\n  {KEY}\n\ufeff{as_putty(OTHER)}{KEY} again"
    assert read_public_keys(text) == tuple(sorted([KEY, OTHER]))


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("\n", "no key"),
        ("hello", "line 1 is no public SSH key"),
        (f"{KEY}\n{wire_key('ssh-dss', b'p', b'q', b'g', b'y')}", "line 2 is a DSA key"),
        (rsa_key(1024), "RSA key of 1024 bits"),
        (rsa_key(32768), "RSA key of 32768 bits"),
        (wire_key("ssh-ed25519-cert-v01@openssh.com", b"nonce"), "certificate"),
        (wire_key("ssh-ed448", bytes(57)), "unsupported type"),
        (f'from="10.0.0.1" {KEY}', "options"),
        (f"{KEY} carl@laptop{OTHER}", "several keys"),
        (KEY[:-8], "damaged"),
        (f"{KEY[:50]}\n{KEY[50:]}", "damaged"),
        (KEY.replace("ssh-ed25519", "ssh-rsa"), "damaged"),
        (wire_key("ecdsa-sha2-nistp256", b"nistp256", POINT[:-1] + b"x"), "damaged"),
        (wire_key("ecdsa-sha2-nistp256", b"nistp256", b""), "damaged"),
        (as_putty(KEY).rpartition("---- END")[0], "damaged"),
        ("-----BEGIN OPENSSH PRIVATE KEY-----\nsecret\n", "PRIVATE"),
        ("PuTTY-User-Key-File-3: ssh-ed25519\nsecret\n", "PRIVATE"),
        ("\n".join(public_key(str(number)) for number in range(11)), "at most 10"),
    ],
    ids=lambda value: value[:24],
)
def test_any_other_text_is_refused_with_its_cause(text: str, cause: str) -> None:
    with pytest.raises(SshKeyError, match=cause):
        read_public_keys(text)


def test_a_fingerprint_is_that_of_ssh_keygen() -> None:
    assert fingerprint(KEY) == "SHA256:vakRQ7n0e6b7FplW1hH27KI9MUrRDLwvGo08pCurHlM"


def test_her_commands_have_no_apostrophe_because_openssh_refuses_it() -> None:
    assert "ssh -J o=neill@example.com@ENTRANCE:2222" in command_lines(
        "o'neill@example.com"
    ).replace("'", "")
    assert name_of_ssh_user("O=Neill@example.com") == "o'neill@example.com"


def test_the_commands_of_a_guest_of_entra_id_have_no_comment_sign_in_her_name() -> None:
    name = "ada_example.org#ext#@example.com"
    assert "#ext" not in command_lines(name)
    assert name_of_ssh_user("ada_example.org/ext/@example.com") == name_of_ssh_user(name) == name


GRANT = SshGrant("carl", Dated(1, (KEY,)), Dated(1, "contractor"), Dated(1, 100), Dated(1, ""))
RENEWED = replace(GRANT, expires_s=Dated(3, 200))


def test_a_later_renewal_by_an_uninformed_primary_brings_no_replaced_key_back() -> None:
    replaced = replace(GRANT, keys=Dated(2, (OTHER,)))
    for rows in (replaced, RENEWED), (RENEWED, replaced):
        record = Membership.decode(Membership.of(*rows).encode())
        assert ssh_access_of(record, "carl") == replace(RENEWED.access, keys=(OTHER,))


def test_only_new_keys_undo_a_removal_and_the_expiry_of_a_token_is_none() -> None:
    removal = PersonRemoval("carl", 2)
    assert ssh_access_of(Membership.of(RENEWED, removal.row()), "carl") is None
    assert ssh_access_of(Membership.of(GRANT, removal.row(closes=False)), "carl") is None
    assert ssh_access_of(Membership.of(GRANT, removal.expiry()), "carl")
    assert ssh_access_of(
        Membership.of(replace(GRANT, keys=Dated(3, (KEY,))), removal.row()), "carl"
    )
