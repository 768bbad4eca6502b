"""Each RPC method is denied to a token that has every permission except the one that the method needs."""

from tests.support.single_server import error_of, leading_server, new_token

MANAGEMENT = """
    Federation.Promote Federation.Remove Federation.CatchUp Federation.Conflicts
    Federation.DiscardConflicts Machines.Revoke"""
NEEDS = {
    "acl:read": """
        ACL.TokenRead ACL.TokenList ACL.PolicyRead ACL.PolicyList ACL.RoleRead ACL.RoleList
        ACL.BindingRuleRead ACL.BindingRuleList ACL.AuthMethodRead ACL.AuthMethodList Invitation.List
        People.List Entrance.Connections""",
    "acl:write": f"""
        ACL.TokenSet ACL.TokenClone ACL.TokenDelete ACL.PolicySet ACL.PolicyDelete ACL.RoleSet
        ACL.RoleDelete ACL.AuthMethodSet ACL.AuthMethodDelete ACL.BindingRuleSet ACL.BindingRuleDelete
        ACL.Apply ACL.List Enrolment.Site Invitation.Create Invitation.Revoke Machines.ReturnTokens
        People.Add People.Remove People.Restrict People.SetSshAccess
        Federation.RepeatDeletions Federation.InheritedKeys {MANAGEMENT}""",
    "operator:read": """
        FederationState.Get FederationState.List Federation.Inspect Federation.Primary
        Internal.CatalogOverview Internal.Certificates Internal.FederationSurvey Internal.ServerDetails
        Internal.ReplicationProblems Operator.RaftGetConfiguration Operator.AutopilotGetConfiguration
        Operator.Usage Operator.ServerHealth Operator.AutopilotState Machines.List Machines.Contacts
        Federation.Findings Federation.FindingHistory Federation.Status Entrance.Connections
        Machines.DeviceReport""",
    "operator:write": f"""
        Machines.Withdraw FederationState.Apply Operator.RaftRemovePeerByAddress Operator.RaftRemovePeerByID
        Operator.TransferLeader Operator.AutopilotSetConfiguration ConnectCA.ConfigurationGet
        ConnectCA.ConfigurationSet ConnectCA.SignIntermediate Operator.FollowPrimary {MANAGEMENT}""",
    "mesh:write": "Internal.AssignManualServiceVIPs",
    "event:write": "Internal.EventFire",
    "key:read": "KVS.Get",
    "key:write": "KVS.Apply",
    "node:read": "Internal.FederationLinks Coordinate.Node",
    "node:write": "Catalog.Register Catalog.Deregister Coordinate.Update",
    "query:write": "PreparedQuery.Apply",
    "session:write": "Session.Apply",
    "service:read": """
        Catalog.GatewayServices Internal.GatewayServiceDump Internal.ServiceGateways
        Internal.ServiceTopology Internal.GatewayIntentions DiscoveryChain.Get ConfigEntry.Get
        ConfigEntry.ResolveServiceConfig Intention.Check Internal.FederationLinks""",
    "service:write": "ConfigEntry.Apply ConfigEntry.Delete",
    "intention:read": """
        Intention.Match Internal.ImplicitUpstreams Internal.IntentionUpstreams
        Internal.IntentionUpstreamsDestination""",
    "intention:write": "Intention.Apply",
}


def _rules_without(permission: str) -> str:
    lacking, _, access = permission.partition(":")

    def level(resource: str) -> str:
        return {"write": "read", "read": "deny"}[access] if resource == lacking else "write"

    named = ("agent", "event", "key", "node", "query", "session")
    rules = [f'{name} = "{level(name)}"' for name in ("acl", "operator", "mesh", "keyring")]
    rules += [f'{name}_prefix "" {{ policy = "{level(name)}" }}' for name in named]
    service = f'policy = "{level("service")}" intentions = "{level("intention")}"'
    return "\n".join([*rules, f'service_prefix "" {{ {service} }}'])


async def test_no_other_permission_replaces_the_one_that_a_method_needs() -> None:
    async with leading_server() as server:
        for permission, names in NEEDS.items():
            token = await new_token(server, _rules_without(permission))
            for name in names.split():
                error = await error_of(server, name, token=token)
                assert "Permission denied" in error, (name, permission)
