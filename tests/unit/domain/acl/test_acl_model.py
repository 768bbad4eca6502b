"""Every check of the authorizer against a model, for all tokens with up to two rules about a few names."""

from collections.abc import Iterator
from itertools import combinations, product

import pytest

from proconsul.domain.acl.authorizer import authorizer
from proconsul.domain.acl.rules import PolicyRules
from tests.support.acl_model import LEVELS, PRECEDENCE, AclModel

NAMES = ("", "a", "ab", "abc", "b")
WITHOUT_LIST = ("deny", "read", "write")


def _models(resource: str, rules_max: int = 2) -> Iterator[AclModel]:
    levels = LEVELS if resource == "key" else WITHOUT_LIST
    rules = list(product((False, True), NAMES[:3], levels))
    for count, default_allow in product(range(rules_max + 1), (False, True)):
        for chosen in combinations(rules, count):
            yield AclModel(resource, chosen, default_allow)


@pytest.mark.parametrize(
    "resource", ["agent", "event", "key", "node", "query", "service", "session"]
)
def test_a_rule_decides_about_the_names_of_its_resource(resource: str) -> None:
    stem = "prepared_query" if resource == "query" else resource
    for model in _models(resource, rules_max=1):
        for level, name in product(("read", "write"), NAMES):
            check = getattr(model.authorizer, f"{stem}_{level}")
            assert check(name) == model.allows(level, name), (model, level, name)
        writes = any(model.allows("write", name) for name in NAMES)
        assert model.authorizer.writes_anything() == (writes or model.default_allow), model


def test_checks_of_a_tree_agree_with_those_of_its_keys() -> None:
    for model, tree in product(_models("key"), NAMES):
        real = model.authorizer
        keys = model.names_below(tree)
        readable = [key for key in keys if model.allows("read", key)]
        is_writable = all(model.allows("write", key) for key in keys)
        assert real.key_write_prefix(tree) == is_writable, (model, tree)
        assert real.key_read_any(tree) == bool(readable), (model, tree)
        assert real.key_read_all(tree) == (len(readable) == len(keys)), (model, tree)
        assert real.key_list(tree) == model.allows("list", tree), (model, tree)
        scopes = real.key_scopes(tree)
        assert all(scope.name.startswith(tree) for scope in scopes), (model, tree)
        for key in readable:
            matches = (key.startswith(name) if wide else key == name for name, wide in scopes)
            assert sum(matches) == 1, (model, tree, key)


@pytest.mark.parametrize("resource", ["node", "service", "session"])
def test_checks_of_any_and_all_names_agree_with_those_of_single_names(resource: str) -> None:
    for model in _models(resource):
        real = model.authorizer
        names = model.names_below("")
        reads = [model.allows("read", name) for name in names]
        assert getattr(real, f"{resource}_read_any")() == any(reads), model
        assert real.reads_all(resource) == all(reads), model
        if resource != "session":
            assert real.reads_whole_catalog() == (all(reads) and model.default_allow), model
        if resource == "service":
            assert real.service_write_any() == any(model.allows("write", n) for n in names), model
            assert [real.intention_read(name) for name in names] == reads, model
            assert real.reads_all("intention") == all(reads), model
            assert real.intention_read("*") == any(reads), model
            assert real.intention_write("*") == (model.default_allow and not model.rules), model


@pytest.mark.parametrize("resource", ["acl", "keyring", "operator", "mesh", "peering"])
def test_the_strongest_policy_decides_about_a_resource_without_names(resource: str) -> None:
    for *levels, default_allow in product(("", *WITHOUT_LIST), ("", *WITHOUT_LIST), (False, True)):
        policies = [PolicyRules(**{resource: level}) for level in levels]
        real = authorizer(policies, default_allow=default_allow)
        default = "write" if default_allow and resource != "acl" else "deny"
        level = max(filter(None, levels), key=PRECEDENCE.index, default=default)
        for name in (resource, "mesh", "peering") if resource == "operator" else (resource,):
            assert getattr(real, f"{name}_read")() == (level != "deny"), (name, levels)
            assert getattr(real, f"{name}_write")() == (level == "write"), (name, levels)
        assert real.snapshot() == ((resource, level) == ("acl", "write"))
