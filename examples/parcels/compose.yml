# The service with PostgreSQL and one broker: docker compose up --build
# Production needs three brokers, as in the repository's docker-compose.yml.

x-service: &service
  # The service `migrate` builds this image. No registry has it.
  image: parcels:local
  pull_policy: never
  restart: unless-stopped
  environment:
    DATABASE_URL: postgresql+psycopg://parcels:parcels@postgres/parcels
    HOLDFAST_ENDPOINTS: broker:7450
  depends_on:
    migrate: {condition: service_completed_successfully}
    apply: {condition: service_completed_successfully}

services:
  postgres:
    image: postgres:17
    restart: unless-stopped
    environment: {POSTGRES_USER: parcels, POSTGRES_PASSWORD: parcels}
    healthcheck:
      test: [CMD, pg_isready, --host, 127.0.0.1, --username, parcels]
      interval: 2s
      retries: 30
    volumes: ["postgres:/var/lib/postgresql/data"]
  broker:
    image: holdfast:local
    pull_policy: never
    build: ../..
    restart: unless-stopped
    environment:
      # Without this, the broker would tell the other containers that its address is 127.0.0.1.
      HOLDFAST_ADVERTISE: broker:7450
      # Only the containers of this file reach the broker.
      HOLDFAST_INSECURE: "true"
    volumes: ["broker:/data"]
  migrate:
    <<: *service
    build: {context: ../.., dockerfile: examples/parcels/Dockerfile}
    command: [alembic, -c, parcels/alembic.ini, upgrade, head]
    restart: "no"
    depends_on:
      postgres: {condition: service_healthy}
  apply:
    <<: *service
    command: [holdfast, apply, parcels/bus.toml, --yes]
    restart: "no"
    depends_on:
      broker: {condition: service_healthy}
  api:
    <<: *service
    command: [uvicorn, "parcels.api:app", --host, 0.0.0.0]
    ports: ["127.0.0.1:8000:8000"]
  worker:
    <<: *service
    command: [holdfast, run, "parcels.worker:bus"]
    # Running calls get 30 seconds to finish.
    stop_grace_period: 40s

volumes:
  postgres:
  broker:
