# Three nodes of an app whose home is PostgreSQL, behind a Service.
#   kubectl create secret generic shop --from-literal=url=postgres://…
#   kubectl apply -f kubernetes.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  selector:
    matchLabels: { app: shop }
  # An old node stops only after a new node is ready.
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata:
      labels: { app: shop }
    spec:
      # Covers HEADRACE_DRAIN_DELAY_MS from the Dockerfile, plus time to finish in-flight requests.
      terminationGracePeriodSeconds: 75
      # For a crowd that connects at once. The kubelet needs --allowed-unsafe-sysctls=net.core.somaxconn.
      # securityContext:
      #   sysctls: [{ name: net.core.somaxconn, value: "65535" }]
      initContainers:
        - name: migrate
          image: registry.example.com/shop:1
          command: [node_modules/.bin/headrace, migrate, app.ts]
          env: &env
            - name: DATABASE_URL
              valueFrom: { secretKeyRef: { name: shop, key: url } }
            # Probes, metrics and /admin are not on the port of the Service.
            - { name: HEADRACE_OPERATIONS_PORT, value: "9090" }
            - { name: HEADRACE_OPERATIONS_HOST, value: 0.0.0.0 }
      containers:
        - name: shop
          image: registry.example.com/shop:1
          env: *env
          ports:
            - { name: http, containerPort: 8080 }
            - { name: operations, containerPort: 9090 }
          # Removes the node from the Service while it cannot accept commands or is shutting down.
          readinessProbe:
            httpGet: { path: /readyz, port: operations }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1
          # Restarts the container if its process hangs. This probe never queries the database.
          livenessProbe:
            httpGet: { path: /livez, port: operations }
            periodSeconds: 10
            timeoutSeconds: 5
---
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector: { app: shop }
  ports:
    - { name: http, port: 80, targetPort: http }
---
# Cluster maintenance evicts at most one Headrace node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: shop }
