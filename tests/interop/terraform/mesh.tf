# The provider reads some blocks back whether or not they were written, so they are all spelled out.
resource "consul_config_entry_service_defaults" "web" {
  name                     = "web"
  protocol                 = "http"
  meta                     = { revision = var.revision }
  local_request_timeout_ms = 5000
  max_inbound_connections  = 100
  expose {}
  mesh_gateway { mode = "local" }
  transparent_proxy {
    outbound_listener_port = 0
    dialed_directly        = false
  }
  upstream_config {
    defaults {
      connect_timeout_ms           = 2000
      balance_outbound_connections = "exact_balance"
      mesh_gateway { mode = "local" }
      limits { max_connections = 100 }
      passive_health_check {
        interval           = "10s"
        max_failures       = 3
        base_ejection_time = "30s"
      }
    }
    overrides {
      name                         = "db"
      connect_timeout_ms           = 2000
      balance_outbound_connections = "exact_balance"
      mesh_gateway { mode = "local" }
      limits { max_connections = 100 }
      passive_health_check {
        interval           = "10s"
        max_failures       = 3
        base_ejection_time = "30s"
      }
    }
  }
}

resource "consul_config_entry_service_resolver" "web" {
  name            = consul_config_entry_service_defaults.web.name
  default_subset  = "v${var.revision}"
  connect_timeout = "5s"
  request_timeout = "10s"
  dynamic "subsets" {
    for_each = ["v1", "v2"]
    content {
      name         = subsets.value
      filter       = "Service.Meta.version == ${subsets.value}"
      only_passing = true
    }
  }
  failover {
    subset_name = "*"
    targets { datacenter = "dc2" }
  }
  load_balancer {
    policy = "ring_hash"
    ring_hash_config { minimum_ring_size = 64 }
    hash_policies {
      field       = "header"
      field_value = "x-user"
    }
  }
}

resource "consul_config_entry_service_splitter" "web" {
  name = consul_config_entry_service_resolver.web.name
  splits {
    service        = "web"
    service_subset = "v1"
    weight         = 100 - var.revision
  }
  splits {
    service        = "web"
    service_subset = "v2"
    weight         = var.revision
    request_headers { set = { x-canary = "yes" } }
    response_headers { remove = ["server"] }
  }
}

resource "consul_config_entry_service_router" "web" {
  name = consul_config_entry_service_splitter.web.name
  routes {
    match {
      http {
        path_prefix = "/admin"
        methods     = ["GET"]
        header {
          name    = "x-debug"
          present = true
        }
      }
    }
    destination {
      service         = "web"
      service_subset  = "v2"
      prefix_rewrite  = "/"
      request_timeout = "5s"
      idle_timeout    = "30s"
      num_retries     = var.revision
      retry_on        = ["reset"]
      request_headers { add = { x-admin = "yes" } }
    }
  }
}

resource "consul_config_entry_service_intentions" "web" {
  name = consul_config_entry_service_defaults.web.name
  sources {
    name       = "shop"
    type       = "consul"
    precedence = 9
    permissions {
      action = "allow"
      http { path_exact = "/v${var.revision}" }
    }
  }
}

data "consul_config_entry" "web" {
  kind = "service-defaults"
  name = consul_config_entry_service_defaults.web.name
}

output "mesh" {
  value = [jsondecode(data.consul_config_entry.web.config_json).Protocol]
}
