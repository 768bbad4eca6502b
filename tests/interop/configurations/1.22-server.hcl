datacenter            = "dc1"
data_dir              = "/opt/consul"
server                = true
auto_reload_config    = true
raft_prevote_disabled = false
server_rejoin_age_max = "168h"

ui_config { enabled = true }
peering { enabled = false }
connect { enabled = true }

ports {
  https    = 8501
  grpc     = -1
  grpc_tls = 8503
}

tls {
  defaults {
    ca_file         = "/etc/consul.d/ca.pem"
    cert_file       = "/etc/consul.d/cert.pem"
    key_file        = "/etc/consul.d/key.pem"
    tls_min_version = "TLSv1_3"
    verify_outgoing = true
  }
  internal_rpc {
    verify_incoming        = true
    verify_server_hostname = true
  }
}

acl {
  enabled        = true
  default_policy = "deny"
  tokens {
    initial_management               = "5f8d1c3e-6f3a-4a55-9f0e-0d2a8f1f7c01"
    dns                              = "5f8d1c3e-6f3a-4a55-9f0e-0d2a8f1f7c02"
    config_file_service_registration = "5f8d1c3e-6f3a-4a55-9f0e-0d2a8f1f7c03"
  }
}

raft_logstore {
  backend = "wal"
  wal { segment_size_mb = 64 }
}

limits {
  request_limits {
    mode       = "permissive"
    read_rate  = 500
    write_rate = 200
  }
}

telemetry {
  prometheus_retention_time         = "1m"
  disable_per_tenancy_usage_metrics = true
}

service {
  name = "exporter"
  ports = [
    { name = "http", port = 9107, default = true },
    { name = "admin", port = 9108 },
  ]
}
