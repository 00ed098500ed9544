# Envoy in front of all nodes that the name `nodes` leads to, such as a headless
# Service of Kubernetes (clusterIP: None):  envoy -c envoy.yaml
static_resources:
  listeners:
    - name: http
      address: { socket_address: { address: 0.0.0.0, port_value: 8000 } }
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: headrace
                # Tells the nodes who is calling, in X-Forwarded-For.
                use_remote_address: true
                # Bulk requests and event streams go on for long.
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
                            # A request without an answer goes to another node. An id is applied once, whichever node it comes to.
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
      connect_timeout: 1s
      lb_policy: LEAST_REQUEST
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
