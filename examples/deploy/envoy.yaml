# Envoy in front of all nodes that the DNS name `nodes` resolves to, such as a headless
# Kubernetes Service (clusterIP: None):  envoy -c envoy.yaml
static_resources:
  listeners:
    - name: http
      address: { socket_address: { address: 0.0.0.0, port_value: 8000 } }
      # For a crowd that connects at once. Each caller takes two open files, so also allow 65,536 files.
      tcp_backlog_size: 65535
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: headrace
                # Passes the client address to the nodes in X-Forwarded-For.
                use_remote_address: true
                # Bulk requests and event streams are long-lived.
                stream_idle_timeout: 130s
                route_config:
                  virtual_hosts:
                    - name: headrace
                      domains: ["*"]
                      routes:
                        - match: { prefix: / }
                          route:
                            cluster: headrace
                            timeout: 0s
                            # Retry on another node if there is no response. A command id is applied only once, whichever node receives it.
                            retry_policy:
                              retry_on: connect-failure,refused-stream,reset
                              num_retries: 3
                              retry_host_predicate:
                                - name: envoy.retry_host_predicates.previous_hosts
                                  typed_config:
                                    "@type": type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate
                              host_selection_retry_max_attempts: 3
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  clusters:
    - name: headrace
      type: STRICT_DNS
      dns_refresh_rate: 1s
      # A crowd may overflow a node's listen backlog, and TCP then needs seconds to connect.
      connect_timeout: 5s
      # LEAST_REQUEST would count the streams of live queries, and send most commands to the newest node.
      lb_policy: ROUND_ROBIN
      # With the defaults, 1,024 streams would block all commands. The nodes limit watchers and commands separately.
      circuit_breakers:
        thresholds:
          - { max_connections: 1000000, max_requests: 1000000, max_pending_requests: 1000000 }
      load_assignment:
        cluster_name: headrace
        endpoints:
          - lb_endpoints:
              - endpoint: { address: { socket_address: { address: nodes, port_value: 8080 } } }
      health_checks:
        - timeout: 1.5s
          interval: 1s
          unhealthy_threshold: 2
          healthy_threshold: 1
          http_health_check: { path: /readyz }
