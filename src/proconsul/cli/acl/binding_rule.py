"""`acl binding-rule create`, `read`, `update`, `delete` and `list`."""

from proconsul.cli.acl import formats
from proconsul.cli.acl import support as s
from proconsul.cli.check_and_set import check_and_set
from proconsul.cli.command import FORMAT_FLAG, NAMESPACED_FLAGS, command, connect, pairs
from proconsul.client import ApiCall, calls
from proconsul.client.models import (
    ACLBindingRule,
    ACLTemplateVariables,
)
from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goquote import go_quote

_ID = s.id_flag("binding rule", "ID")
_METHOD = string_flag("method", "The name of the auth method")
_SHOWN = (s.meta_flag("binding rule"), FORMAT_FLAG, *NAMESPACED_FLAGS)
_CONTENT = (
    string_flag("description", "A description of the binding rule"),
    string_flag("selector", "An expression that an identity must match. Without it, all match"),
    string_flag(
        "bind-type", "What is granted {service|node|role|policy|templated-policy}", "service"
    ),
    string_flag("bind-name", "The name of what is granted. It may contain ${variables}"),
    strings_flag("bind-vars", "A variable of the templated policy, as name=VALUE"),
    *_SHOWN,
)


def _rule_lines(rule: ACLBindingRule, indent: str, *, meta: bool) -> str:
    fields = {
        "AuthMethod:": rule.auth_method,
        "Description:": rule.description,
        "BindType:": rule.bind_type,
        "BindName:": rule.bind_name,
        "Selector:": rule.selector,
    }
    if rule.bind_vars and rule.bind_vars.raw:
        fields["BindVars:"] = f"name={formats.template_name(rule.bind_vars)}"
    text = "".join(f"{indent}{title:14}{value}\n" for title, value in fields.items())
    return text + (formats.index_lines(rule, 14, indent) if meta else "")


@command(_METHOD, *_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the rules that say which roles and services a login gets.

    $ proconsul acl binding-rule list
    $ proconsul acl binding-rule list -method minikube
    """
    rules = s.attempt(
        connect(parsed),
        calls.acl.binding_rules(authmethod=parsed["method"]),
        "Failed to retrieve the binding rule list",
    )
    shown = "".join(
        f"{rule.id}:\n" + _rule_lines(rule, "   ", meta=parsed["meta"]) for rule in rules
    )
    formats.show(parsed, rules, shown)


def _show(parsed: Parsed, rule: ACLBindingRule) -> None:
    pretty = f"ID:           {rule.id}\n" + _rule_lines(rule, "", meta=parsed["meta"])
    formats.show(parsed, rule, pretty)


def _id(parsed: Parsed) -> str:
    if not parsed["id"]:
        raise CommandError("Must specify the -id parameter.")
    with error_prefix("Error determining binding rule ID"):
        return s.rule_id(connect(parsed), parsed["id"])


def _stored(parsed: Parsed, rule_id: str) -> ACLBindingRule:
    with error_prefix(f"Error reading binding rule {go_quote(rule_id)}"):
        rule = connect(parsed).acl.binding_rule(rule_id)
    if rule is None:
        raise CommandError(f"Binding rule not found with ID {go_quote(rule_id)}")
    return rule


def _apply_flags(parsed: Parsed, rule: ACLBindingRule) -> None:
    """Sets the fields whose flags are on the command line, even with an empty value."""
    rule.description = parsed.given.get("description", rule.description)
    rule.selector = parsed.given.get("selector", rule.selector)
    rule.bind_type = parsed.given.get("bind-type", rule.bind_type or parsed["bind-type"])
    rule.bind_name = parsed.given.get("bind-name", rule.bind_name)
    if parsed["bind-vars"]:
        rule.bind_vars = ACLTemplateVariables.from_raw(pairs(parsed["bind-vars"], "bind-vars"))
    elif rule.bind_vars and rule.bind_type != "templated-policy":
        rule.bind_vars = None


@command(_METHOD, *_CONTENT)
def create(parsed: Parsed) -> None:
    r"""Grants an identity, a role or a policy to the logins that match a selector.

    $ proconsul acl binding-rule create -method minikube -bind-type service \
        -bind-name '${serviceaccount.name}' -selector 'serviceaccount.namespace == shop'
    """
    s.require_flags(parsed, "method", "bind-name")
    rule = ACLBindingRule(auth_method=parsed["method"])
    _apply_flags(parsed, rule)
    call = calls.acl.create_binding_rule(body=rule)
    _show(parsed, s.attempt(connect(parsed), call, "Failed to create new binding rule"))


@command(_ID, *_SHOWN, usage="-id ID [options]")
def read(parsed: Parsed) -> None:
    """Shows a binding rule. The beginning of its ID is enough if no other has the same.

    $ proconsul acl binding-rule read -id 43cb72df
    """
    _show(parsed, _stored(parsed, _id(parsed)))


@command(_ID, s.no_merge_flag("binding rule"), *_CONTENT)
def update(parsed: Parsed) -> None:
    """Changes a binding rule for later logins. What is not given stays as it is, unless
    -no-merge is set.

    $ proconsul acl binding-rule update -id 43cb72df -bind-type role -bind-name shop
    """
    rule_id = _id(parsed)

    def prepare() -> ApiCall[ACLBindingRule]:
        old = _stored(parsed, rule_id)
        rule = ACLBindingRule() if parsed["no-merge"] else old
        _apply_flags(parsed, rule)
        return calls.acl.update_binding_rule(old.id, cas=old.modify_index, body=rule)

    failure = f"Error updating binding rule {go_quote(rule_id)}"
    _show(parsed, check_and_set(connect(parsed), prepare, failure))


@command(_ID, *NAMESPACED_FLAGS)
def delete(parsed: Parsed) -> None:
    """Deletes a binding rule. Tokens of earlier logins keep their permissions.

    $ proconsul acl binding-rule delete -id 43cb72df
    """
    s.delete(connect(parsed).acl.delete_binding_rule, "binding rule", _id(parsed))
