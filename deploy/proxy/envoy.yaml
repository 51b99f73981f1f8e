# Serves the agent's API and status page under /agent/. See docs/how-to/network.md.
static_resources:
  listeners:
  - address: { socket_address: { address: 0.0.0.0, port_value: 8082 } }
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: agent
          stream_idle_timeout: 660s
          route_config:
            virtual_hosts:
            - name: agent
              domains: ["*"]
              routes:
              # Only reads, because the agent would take a change for one by the proxy's user.
              - match: { prefix: /agent/, headers: [{ name: ":method", string_match: { safe_regex: { regex: GET|HEAD } } }] }
                route: { cluster: agent, prefix_rewrite: /, host_rewrite_literal: localhost, timeout: 0s }
              - match: { prefix: /agent/ }
                direct_response: { status: 403 }
          http_filters:
          - name: envoy.filters.http.compressor
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor
              compressor_library:
                name: gzip
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  clusters:
  - name: agent
    connect_timeout: 1s
    load_assignment:
      cluster_name: agent
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 7947 } } }
