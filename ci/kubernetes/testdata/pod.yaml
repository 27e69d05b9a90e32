# A web service with a proxy sidecar.
metadata:
  labels:
    app.kubernetes.io/component: backend
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: storefront
  annotations:
    checksum/config: 3b7e0c41f8a95d26c0e14b7a98d3f65e2a1c7d40b9e8f3a6512cd07e4b98a1f3
    prometheus.io/port: "9090"
    prometheus.io/scrape: "true"
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001}
  containers:
    - name: service
      image: registry.example/storefront/service:4.18.2
      args: [--listen=:8080, --config=/etc/service/config.yaml, --log-format=json]
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: DATABASE_URL, value: "postgres://orders.database.svc.cluster.local:5432/orders"}
        - {name: DATABASE_PASSWORD, valueFrom: {secretKeyRef: {name: database, key: password}}}
        - {name: OTEL_EXPORTER_OTLP_ENDPOINT, value: "http://collector.tracing.svc.cluster.local:4317"}
      ports: [{name: http, containerPort: 8080}, {name: metrics, containerPort: 9090}]
      resources: {requests: {cpu: 250m, memory: 512Mi}, limits: {memory: 1Gi}}
      livenessProbe: {httpGet: {path: /livez, port: http}}
      readinessProbe: {httpGet: {path: /readyz, port: http}}
      securityContext: {readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: config, mountPath: /etc/service}, {name: scratch, mountPath: /tmp}]
    - name: proxy
      image: registry.example/mesh/proxy:1.31.0
      args: [--upstream=127.0.0.1:8080, --drain-timeout=30s]
      ports: [{name: https, containerPort: 8443}]
      resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 256Mi}}
      volumeMounts: [{name: certificates, mountPath: /etc/tls, readOnly: true}]
  volumes:
    - {name: config, configMap: {name: service}}
    - {name: certificates, secret: {secretName: service-tls}}
    - {name: scratch, emptyDir: {}}
