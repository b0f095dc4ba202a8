# Prometheus, Grafana and Jaeger beside the three brokers:
#   docker compose -f docker-compose.yml -f docs/telemetry/compose.yml up -d --build
# Grafana: http://127.0.0.1:3000 (dashboard "Holdfast"), Prometheus: 9090, Jaeger: 16686.
# Programs send their spans to http://127.0.0.1:4317. Alerts: http://127.0.0.1:9090/alerts; nobody is notified.
# Paths are relative to the folder of docker-compose.yml.
x-telemetry: &telemetry
  HOLDFAST_TELEMETRY_ENABLED: "true"
  HOLDFAST_TELEMETRY_PROMETHEUS: 0.0.0.0:9464
  HOLDFAST_TELEMETRY_OTLP_ENDPOINT: http://jaeger:4317
  HOLDFAST_TELEMETRY_OTLP_METRICS: "false"

services:
  n1:
    environment: *telemetry
  n2:
    environment: *telemetry
  n3:
    environment: *telemetry
  prometheus:
    image: prom/prometheus:v2.53.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./docs/telemetry/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./docs/telemetry/alerts.yml:/etc/prometheus/alerts.yml:ro
  grafana:
    image: grafana/grafana:11.1.0
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Admin
    volumes:
      - ./docs/telemetry/grafana.yml:/etc/grafana/provisioning/datasources/holdfast.yml:ro
      - ./docs/telemetry/grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/holdfast.yml:ro
      - ./docs/telemetry/dashboard.json:/var/lib/grafana/dashboards/holdfast.json:ro
  jaeger:
    image: jaegertracing/all-in-one:1.62.0
    restart: unless-stopped
    ports: ["127.0.0.1:16686:16686", "127.0.0.1:4317:4317"]
    # Jaeger keeps traces in memory, by default without a limit.
    command: ["--memory.max-traces=100000"]
