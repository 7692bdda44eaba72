# A cluster behind nginx. docs/installing.md has the steps.
#
#   docker compose up --detach --scale tidings=5
name: tidings

services:
  tidings:
    build:
      context: ../..
      dockerfile: packaging/Containerfile
    command: [serve]
    deploy:
      replicas: ${CLUSTER_SIZE:-3}
    environment:
      TIDINGS_CLUSTER__KEY: ${CLUSTER_KEY:?set it in .env to the output of openssl rand -hex 32}
      TIDINGS_API_KEY: ${TIDINGS_API_KEY:?set it in .env to the output of openssl rand -hex 32}
      # The service's name resolves to all of its containers.
      TIDINGS_CLUSTER__SEEDS: tidings:7946
      # Minimum number of nodes that you will run. The first start needs all of them.
      TIDINGS_CLUSTER__SIZE: ${CLUSTER_SIZE:-3}
      TIDINGS_LISTEN__PRIVATE: 0.0.0.0:8081
      TIDINGS_LISTEN__INSECURE_PRIVATE: "true"
      # Docker's address pools. Nodes publish no port, so outside clients pass through nginx.
      TIDINGS_HTTP__TRUSTED_PROXIES: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
      TIDINGS_HTTP__CLIENT_IP_HEADER: X-Real-IP
    volumes:
      # Anonymous, so that each container has its own. Replicas would share a named volume.
      - /var/lib/tidings
    healthcheck:
      test: [CMD, /usr/bin/tidings, health]
      interval: 5s
      timeout: 5s
      start_period: 60s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    # Longer than drain.deadline, 25 s.
    stop_grace_period: 40s
    ulimits:
      nofile: 131072

  balancer:
    image: nginx:stable-alpine
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
    ports:
      - 8080:8080
      # The API is plain HTTP, so it is published to this machine only.
      - 127.0.0.1:8081:8081
    restart: unless-stopped
    ulimits:
      nofile: 131072
