# Certificates for the brokers of docker-compose.yml, which then take nobody unknown:
#   docker compose build
#   docker compose -f docker-compose.yml -f docker-compose.secure.yml up -d
# Callers with a certificate use the ports 7453, 7463 and 7473, those with a token 7452, 7462 and 7472. For the host's
# shell to use the administrator's certificate:
#   docker compose cp certificates:/certificates/clients/admin admin-certificate
#   holdfast context add compose --use --endpoint 127.0.0.1:7453,127.0.0.1:7463,127.0.0.1:7473 --certificate admin-certificate
# Each `up` renews the certificates that expire within 30 days, and copies them to the running brokers.
# docs/operate/security.md has the next steps.

x-broker: &broker
  depends_on:
    distribute:
      condition: service_completed_successfully

x-environment: &environment
  HOLDFAST_INSECURE: "false"
  HOLDFAST_TLS_ONLY: "true"
  HOLDFAST_AUTH_REQUIRED: "true"
  HOLDFAST_AUTH_ADMINS: admin

services:
  # Creates the certificates and exits. Its volume holds all keys, so no broker and no console mounts it.
  certificates:
    image: holdfast:local
    pull_policy: never
    command: [security, init, /certificates, --if-not-exists, --node, n1, --node, n2, --node, n3]
    healthcheck:
      disable: true
    volumes: ["certificates:/certificates"]
  # Copies each service's files into that service's own volume and exits.
  distribute:
    image: holdfast:local
    pull_policy: never
    depends_on:
      certificates:
        condition: service_completed_successfully
    # A new volume belongs to root. The copies keep their owner and their mode.
    user: root
    network_mode: none
    entrypoint: [sh, -ec]
    command:
      - |
        # The rename keeps a running broker from reading half a file.
        copy() { cp -p "/certificates/$$1" "/issued/$$2.new"; mv "/issued/$$2.new" "/issued/$$2"; }
        for node in n1 n2 n3; do
          for file in ca.crt tls.key tls.crt; do copy "brokers/$$node/$$file" "$$node/$$file"; done
        done
        copy authority/ca.crt console/ca.crt
    healthcheck:
      disable: true
    volumes:
      - certificates:/certificates:ro
      - n1-certificates:/issued/n1
      - n2-certificates:/issued/n2
      - n3-certificates:/issued/n3
      - console-certificates:/issued/console
  n1:
    <<: *broker
    environment:
      <<: *environment
      HOLDFAST_TLS_CERT: /certificates/brokers/n1/tls.crt
      HOLDFAST_TLS_KEY: /certificates/brokers/n1/tls.key
      HOLDFAST_TLS_CA: /certificates/brokers/n1/ca.crt
    ports: ["127.0.0.1:${N1_TOKEN_PORT:-7452}:7452", "127.0.0.1:${N1_CERTIFICATE_PORT:-7453}:7453"]
    volumes: ["n1-certificates:/certificates/brokers/n1:ro"]
  n2:
    <<: *broker
    environment:
      <<: *environment
      HOLDFAST_TLS_CERT: /certificates/brokers/n2/tls.crt
      HOLDFAST_TLS_KEY: /certificates/brokers/n2/tls.key
      HOLDFAST_TLS_CA: /certificates/brokers/n2/ca.crt
    ports: ["127.0.0.1:${N2_TOKEN_PORT:-7462}:7452", "127.0.0.1:${N2_CERTIFICATE_PORT:-7463}:7453"]
    volumes: ["n2-certificates:/certificates/brokers/n2:ro"]
  n3:
    <<: *broker
    environment:
      <<: *environment
      HOLDFAST_TLS_CERT: /certificates/brokers/n3/tls.crt
      HOLDFAST_TLS_KEY: /certificates/brokers/n3/tls.key
      HOLDFAST_TLS_CA: /certificates/brokers/n3/ca.crt
    ports: ["127.0.0.1:${N3_TOKEN_PORT:-7472}:7452", "127.0.0.1:${N3_CERTIFICATE_PORT:-7473}:7453"]
    volumes: ["n3-certificates:/certificates/brokers/n3:ro"]
  # The console gets only the authority's certificate. Visitors sign in with a token: holdfast auth token create admin
  console:
    <<: *broker
    environment:
      HOLDFAST_ENDPOINTS: n1:7452,n2:7452,n3:7452
      HOLDFAST_INSECURE: "false"
      HOLDFAST_CA: /certificates/authority/ca.crt
    volumes: ["console-certificates:/certificates/authority:ro"]

volumes:
  certificates:
  n1-certificates:
  n2-certificates:
  n3-certificates:
  console-certificates:
