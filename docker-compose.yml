# Three brokers and their console; works with Compose v1.29 (docker-compose) and v2 (docker compose).
#   docker-compose up -d --build
#   holdfast cluster status      (or, without Python on the host: docker-compose exec n1 holdfast cluster status)
# Any broker takes any call, on 127.0.0.1:7450, 7460 or 7470: the ports `holdfast` tries by itself.
# The console is at http://127.0.0.1:7480; `docker-compose logs console` prints its address.

x-broker: &broker
  # The service n1 builds this image. No registry has it.
  image: holdfast:local
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 20s
  healthcheck:
    test: ["CMD", "python", "-m", "holdfast.cli.probe", "127.0.0.1:7450"]
    interval: 5s
    timeout: 4s
    retries: 3
    start_period: 20s

x-environment: &environment
  HOLDFAST_CLUSTER_ID: compose
  # Only Docker's network and the host's loopback reach the ports. docker-compose.secure.yml adds authentication.
  HOLDFAST_INSECURE: "true"
  # Docker does not restart an unhealthy container, so a broker that stays stuck exits.
  HOLDFAST_WATCHDOG_EXIT_MS: 70000
  HOLDFAST_MEMBERS: n1=n1:7450/7451,n2=n2:7450/7451,n3=n3:7450/7451

services:
  n1:
    <<: *broker
    # Only one service builds: builds of the same tag run at once, and can fail with "already exists".
    build:
      context: .
      # Set BUILD_NETWORK=host where only the host itself can reach package registries.
      network: ${BUILD_NETWORK:-default}
    environment:
      <<: *environment
      HOLDFAST_NODE_ID: n1
    ports: ["127.0.0.1:${N1_PORT:-7450}:7450"]
    volumes: ["n1:/data"]
  n2:
    <<: *broker
    environment:
      <<: *environment
      HOLDFAST_NODE_ID: n2
    ports: ["127.0.0.1:${N2_PORT:-7460}:7450"]
    volumes: ["n2:/data"]
  n3:
    <<: *broker
    environment:
      <<: *environment
      HOLDFAST_NODE_ID: n3
    ports: ["127.0.0.1:${N3_PORT:-7470}:7450"]
    volumes: ["n3:/data"]
  console:
    image: holdfast:local
    pull_policy: never
    restart: unless-stopped
    depends_on: [n1]
    # It listens on all of the container's interfaces, and the port is published on the host's loopback only.
    # The port is the same inside and outside, so that the address which the console prints is right.
    command: [console, --listen, "0.0.0.0:${CONSOLE_PORT:-7480}", --allow-host, console]
    environment:
      HOLDFAST_ENDPOINTS: n1:7450,n2:7450,n3:7450
      HOLDFAST_INSECURE: "true"
    healthcheck:
      test: ["CMD", "python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:${CONSOLE_PORT:-7480}/metrics')"]
      interval: 10s
      timeout: 4s
      start_period: 20s
    ports: ["127.0.0.1:${CONSOLE_PORT:-7480}:${CONSOLE_PORT:-7480}"]

volumes:
  n1:
  n2:
  n3:
