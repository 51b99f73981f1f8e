data_dir             = "/var/lib/server/nomad"
disable_update_check = true

server {
  enabled = true
  # Nomad creates a cluster only if three servers meet and none of them has one.
  bootstrap_expect = 3

  server_join {
    retry_interval = "2s"
  }
}

# A failed voter is removed only once it has a successor, so a host that reboots keeps its vote.
autopilot {
  min_quorum = 3
}

consul {
  auto_advertise   = false
  server_auto_join = false
}
