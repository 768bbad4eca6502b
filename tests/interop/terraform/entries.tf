# Every kind as JSON. The provider compares what it reads with this, so the defaults that Consul adds are spelled out.
locals {
  first = {
    "proxy-defaults/global" = {
      Config           = { protocol = "http", local_connect_timeout_ms = 1000 }
      AccessLogs       = { Enabled = true }
      TransparentProxy = {}
    }
    "mesh/mesh" = {
      AllowEnablingPermissiveMutualTLS = true
      TransparentProxy                 = { MeshDestinationsOnly = true }
      TLS                              = { Incoming = { TLSMinVersion = "TLSv1_3" } }
      HTTP                             = { SanitizeXForwardedClientCert = true }
    }
    "jwt-provider/issuer" = {
      Issuer           = "https://issuer.example"
      ClockSkewSeconds = 30
      JSONWebKeySet    = { Remote = { URI = "https://issuer.example/keys", CacheDuration = "5m" } }
      Forwarding       = { HeaderName = "x-claims" }
    }
  }
  second = {
    "service-defaults/shop"  = { Protocol = "http", TransparentProxy = {} }
    "service-defaults/bank"  = { Destination = { Addresses = ["bank.example"], Port = 443 }, TransparentProxy = {} }
    "service-defaults/old"   = { Mode = "transparent", MutualTLSMode = "permissive", TransparentProxy = { DialedDirectly = true } }
    "service-resolver/shop"  = { ConnectTimeout = "3s", Failover = { "*" = { Datacenters = ["dc2"] } } }
    "service-resolver/store" = { Redirect = { Service = "shop" } }
    "service-splitter/shop"  = { Splits = [{ Weight = 66.67 }, { Weight = 33.33, Service = "next", RequestHeaders = {} }] }
    "service-router/shop"    = { Routes = [{ Match = { HTTP = { PathExact = "/cart" } }, Destination = { Service = "cart" } }] }
    "service-intentions/shop" = {
      JWT     = { Providers = [{ Name = "issuer", VerifyClaims = [{ Path = ["role"], Value = "buyer" }] }] }
      Sources = [{ Name = "ingress", Action = "allow", Precedence = 9, Type = "consul" }]
    }
    "ingress-gateway/ingress" = {
      TLS      = { Enabled = true, TLSMinVersion = "TLSv1_2" }
      Defaults = { MaxConnections = 100, MaxPendingRequests = 0, MaxConcurrentRequests = 0 }
      Listeners = [{
        Port     = 8443
        Protocol = "http"
        Services = [{ Name = "shop", Hosts = ["shop.example"], RequestHeaders = { Set = { x-edge = "yes" } } }]
      }]
    }
    "terminating-gateway/egress" = { Services = [{ Name = "bank", CAFile = "/etc/bank.pem", SNI = "bank.example" }] }
  }
}

resource "consul_config_entry" "first" {
  for_each    = local.first
  kind        = dirname(each.key)
  name        = basename(each.key)
  config_json = jsonencode(merge(each.value, { Meta = { revision = "v${var.revision}" } }))
}

resource "consul_config_entry" "second" {
  depends_on  = [consul_config_entry.first]
  for_each    = local.second
  kind        = dirname(each.key)
  name        = basename(each.key)
  config_json = jsonencode(merge(each.value, { Meta = { revision = "v${var.revision}" } }))
}

resource "consul_intention" "db" {
  source_name      = "shop"
  destination_name = "db"
  action           = "allow"
  meta             = { revision = var.revision }
}

output "entries" {
  value = [consul_intention.db.action]
}
