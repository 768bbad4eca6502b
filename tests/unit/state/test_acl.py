"""What the state refuses of ACLs, as Consul's does."""

import msgpack

from proconsul.domain.acl.types import MANAGEMENT_RULES, ACLLink
from proconsul.domain.base import bytes_of
from proconsul.domain.log.messages import MessageType
from proconsul.state.fsm import Fsm
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, POLICIES, ROLES, TOKENS
from proconsul.wire import msgpack as gopack
from tests.support.state_support import World, refused


def test_tokens_are_linked_andrefused() -> None:
    world = World()
    set_token = MessageType.ACL_TOKEN_SET
    token = {"SecretID": "s", "AccessorID": "a", "Hash": None, "Policies": [{"ID": "p"}]}
    assert "No such policy with ID: p" in refused(world.apply(set_token, Tokens=[token]))
    world.apply(MessageType.ACL_POLICY_SET, Policies=[{"ID": "p", "Name": "P"}])
    assert world.apply(set_token, Tokens=[token]) is None
    row = world.rows(TOKENS)["s"]
    assert row.policies == [ACLLink("p", "P")]
    assert len(bytes_of(row.raw_hash)) == 32
    for change, text in (
        ({"SecretID": ""}, "Missing ACL Token SecretID"),
        ({"AccessorID": ""}, "Missing ACL Token AccessorID"),
        ({"AccessorID": "b"}, "AccessorID field is immutable"),
        ({"AuthMethod": "m"}, "No such auth method"),
        ({"Roles": [{"ID": "r"}]}, "No such role with ID: r"),
        ({"Policies": [{"Name": "P"}]}, "linked by Name"),
        ({"ServiceIdentities": [{"ServiceName": ""}]}, "empty service identity name"),
        ({"NodeIdentities": [{"NodeName": "n", "Datacenter": ""}]}, "empty node identity"),
    ):
        assert text in refused(world.apply(set_token, Tokens=[{**token, **change}]))
    bare = {**token, "SecretID": "t", "AccessorID": "t", "Policies": None}
    result = world.apply(set_token, Tokens=[bare], ProhibitUnprivileged=True)
    assert refused(result) == "Token has no privileges"
    local = world.apply(set_token, Tokens=[{**bare, "Local": True}], FromReplication=True)
    assert refused(local) == "Cannot replicate local tokens"
    # All of a batch, or nothing of it.
    world.apply(set_token, Tokens=[{**bare, "SecretID": "u", "AccessorID": "u"}, {"SecretID": ""}])
    assert set(world.rows(TOKENS)) == {"s"}


def test_tokens_are_set_only_when_unchanged_if_that_is_requested() -> None:
    world = World()
    token = {"SecretID": "s", "AccessorID": "a", "Description": "one"}
    world.apply(MessageType.ACL_TOKEN_SET, Tokens=[token])
    for index, text in ((0, "one"), (7, "one"), (1, "two")):
        new = {**token, "Description": "two", "ModifyIndex": index}
        world.apply(MessageType.ACL_TOKEN_SET, Tokens=[new], CAS=True)
        assert world.rows(TOKENS)["s"].description == text
    assert world.rows(TOKENS)["s"].create_index == 1


def test_bootstrap_happens_once_unless_reset() -> None:
    world = World()
    token = {"SecretID": "s", "AccessorID": "a"}
    bootstrap = MessageType.ACL_BOOTSTRAP
    assert world.apply(MessageType.ACL, Op="bootstrap-init", ACL={}) is True
    assert world.apply(bootstrap, Token=token, ResetIndex=0) is None
    assert world.apply(MessageType.ACL, Op="bootstrap-init", ACL={}) is False
    assert "no longer allowed" in refused(world.apply(bootstrap, Token=token, ResetIndex=0))
    assert "Invalid ACL bootstrap reset" in refused(
        world.apply(bootstrap, Token=token, ResetIndex=7)
    )
    other = {"SecretID": "t", "AccessorID": "b"}
    assert world.apply(bootstrap, Token=other, ResetIndex=2) is None
    assert set(world.rows(TOKENS)) == {"s", "t"}


def test_tokens_of_before_1_4() -> None:
    world = World()
    old = {"ID": "secret", "Name": "n", "Type": "client", "Rules": "r"}
    assert world.apply(MessageType.ACL, Op="set", ACL=old) == "secret"
    row = world.rows(TOKENS)["secret"]
    assert (row.accessor_id, row.description, row.rules) == ("", "n", "r")
    new = {"SecretID": "new", "AccessorID": "a", "Type": ""}
    world.apply(MessageType.ACL_TOKEN_SET, Tokens=[new])
    result = world.apply(MessageType.ACL, Op="set", ACL={**old, "ID": "new"})
    assert "cannot use legacy endpoint" in refused(result)
    world.apply(MessageType.ACL, Op="delete", ACL={"ID": "secret"})
    assert set(world.rows(TOKENS)) == {"new"}
    assert "Invalid ACL operation 'x'" in refused(world.apply(MessageType.ACL, Op="x", ACL={}))


def test_builtin_rows_stay() -> None:
    world = World()
    anonymous = "00000000-0000-0000-0000-000000000002"
    token = {"SecretID": "anonymous", "AccessorID": anonymous}
    world.apply(MessageType.ACL_TOKEN_SET, Tokens=[token])
    result = world.apply(MessageType.ACL_TOKEN_DELETE, TokenIDs=[anonymous])
    assert "builtin anonymous token" in refused(result)
    policy = {"ID": "00000000-0000-0000-0000-000000000001", "Name": "management", "Rules": "r"}
    world.apply(MessageType.ACL_POLICY_SET, Policies=[policy])
    today = {"Rules": MANAGEMENT_RULES}
    assert world.apply(MessageType.ACL_POLICY_SET, Policies=[{**policy, **today}]) is None
    for change in ({"Rules": "x"}, {**today, "Datacenters": ["dc1"]}):
        result = world.apply(MessageType.ACL_POLICY_SET, Policies=[{**policy, **change}])
        assert "builtin global-management" in refused(result)
    assert "Deletion" in refused(
        world.apply(MessageType.ACL_POLICY_DELETE, PolicyIDs=[policy["ID"]])
    )


def test_names_are_unique() -> None:
    world = World()
    for type_, field, table in (
        (MessageType.ACL_POLICY_SET, "Policies", POLICIES),
        (MessageType.ACL_ROLE_SET, "Roles", ROLES),
    ):
        assert world.apply(type_, **{field: [{"ID": "1", "Name": "n"}]}) is None
        assert world.apply(type_, **{field: [{"ID": "1", "Name": "N"}]}) is None
        assert "already exists" in refused(
            world.apply(type_, **{field: [{"ID": "2", "Name": "n"}]})
        )
        assert "Missing" in refused(world.apply(type_, **{field: [{"ID": "2", "Name": ""}]}))
        assert set(world.rows(table)) == {"1"}


def test_an_auth_method_takes_along_what_depends_on_it() -> None:
    world = World()
    rule = {"ID": "r", "AuthMethod": "m"}
    assert "auth method not found" in refused(
        world.apply(MessageType.ACL_BINDING_RULE_SET, BindingRules=[rule])
    )
    method = {"Name": "m", "Type": "jwt", "TokenLocality": "global"}
    world.apply(MessageType.ACL_AUTH_METHOD_SET, AuthMethods=[method])
    world.apply(MessageType.ACL_BINDING_RULE_SET, BindingRules=[rule])
    for name, local in (("near", True), ("far", False)):
        token = {"SecretID": name, "AccessorID": name, "AuthMethod": "m", "Local": local}
        world.apply(MessageType.ACL_TOKEN_SET, Tokens=[token])
    world.apply(MessageType.ACL_AUTH_METHOD_DELETE, AuthMethodNames=["m", "none"])
    assert not world.rows(AUTH_METHODS)
    assert not world.rows(BINDING_RULES)
    assert set(world.rows(TOKENS)) == {"near"}, "another datacenter's method may have its name"


def test_records_of_before_1_4_are_restored() -> None:
    fsm = Fsm()
    old = {"ID": "secret", "Name": "n", "Type": "client", "Rules": "r"}
    header = msgpack.packb({"LastIndex": 9}, use_bin_type=False)
    fsm.restore(
        [
            header + b"\x04" + gopack.pack({**old, "CreateIndex": 3, "ModifyIndex": 4}),
            b"\x0b" + gopack.pack({"AllowBootstrap": False, "CreateIndex": 1, "ModifyIndex": 5}),
        ]
    )
    assert TOKENS.rows(fsm.store.tables)["secret"].modify_index == 4
    assert fsm.store.tables.index["acl-token-bootstrap"] == 5


def test_all_auth_methods_are_in_a_snapshot() -> None:
    world = World()
    for name in ("m", "n", "o"):
        world.apply(MessageType.ACL_AUTH_METHOD_SET, AuthMethods=[{"Name": name, "Type": "jwt"}])
    restored = Fsm()
    restored.restore(world.fsm.snapshot())
    assert set(AUTH_METHODS.rows(restored.store.tables)) == {"m", "n", "o"}


def test_rules_of_old_tokens_stay_as_they_were_written() -> None:
    world = World()
    rules = 'key "" { policy = "read" }'
    old = {"ID": "secret", "Name": "n", "Type": "client", "Rules": rules}
    world.apply(MessageType.ACL, Op="set", ACL=old)
    assert world.rows(TOKENS)["secret"].rules == rules
