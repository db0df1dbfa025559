# Three nodes on this machine, and Prometheus, which scrapes them and evaluates the alerting rules. In this folder:
#
#   (umask 022; openssl rand -hex 24 >redan-password; openssl rand -hex 24 >redan-cluster-secret)   # uid 10001 reads them
#   export REDAN_REQUIREPASS_FILE=./redan-password REDAN_CLUSTER_SECRET_FILE=./redan-cluster-secret
#   docker compose up --build --detach --wait
#   REDISCLI_AUTH=$(cat redan-password) redis-cli -p 6380 SET greeting hello      # any node: 6379, 6380, 6381
#   docker compose exec redan-1 redan ctl status --password-file /run/secrets/password
#
# Redis Cluster clients use redan-1:6390, redan-2:6391 and redan-3:6392, and the nodes send them on to these addresses.
# Containers in this network know the names. For clients on this machine, add to /etc/hosts:
#
#   127.0.0.1 redan-1 redan-2 redan-3
#
# The console is at http://localhost:7402/. compose/tls.yaml adds TLS, and compose/users.yaml adds users.
# The ports are published only on 127.0.0.1. `docker compose down` keeps the data, unless you add --volumes.

# The volumes are named after this, and not after the folder.
name: redan

x-node: &node
  image: redan
  build: ..
  user: "10001:10001"
  read_only: true
  tmpfs: /tmp:mode=1777,size=64m
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [password, cluster-secret]
  restart: unless-stopped
  # Checks readiness, so that `--wait` returns once the cluster serves. Compose does not restart unhealthy containers.
  healthcheck:
    test: [CMD, python, -c, "import http.client as h; c = h.HTTPConnection('127.0.0.1', 7402, timeout=4); c.request('GET', '/readyz'); exit(c.getresponse().status != 200)"]
    interval: 5s
    timeout: 5s
    start_period: 60s
  # Leaves time to transfer leadership, finish running commands and write a snapshot.
  stop_grace_period: 60s

x-settings: &settings
  REDAN_INITIAL_CLUSTER: redan-1=redan-1:7401,redan-2=redan-2:7401,redan-3=redan-3:7401
  REDAN_REQUIREPASS_FILE: /run/secrets/password
  REDAN_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
  REDAN_CLUSTER_NAME: compose
  REDAN_ADMIN_HOSTS: redan-1,redan-2,redan-3
  REDAN_MAXMEMORY: 512mb
  REDAN_SHUTDOWN_DELAY_SECONDS: "2"

services:
  redan-1:
    <<: *node
    environment: {<<: *settings, REDAN_NAME: redan-1, REDAN_CLUSTER_ADDR: "6390"}
    volumes: ["redan-1:/data"]
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:6390:6390", "127.0.0.1:7400:7400", "127.0.0.1:7402:7402"]
  redan-2:
    <<: *node
    environment: {<<: *settings, REDAN_NAME: redan-2, REDAN_CLUSTER_ADDR: "6391"}
    volumes: ["redan-2:/data"]
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:6391:6391", "127.0.0.1:7410:7400", "127.0.0.1:7412:7402"]
  redan-3:
    <<: *node
    environment: {<<: *settings, REDAN_NAME: redan-3, REDAN_CLUSTER_ADDR: "6392"}
    volumes: ["redan-3:/data"]
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:6392:6392", "127.0.0.1:7420:7400", "127.0.0.1:7422:7402"]
  prometheus:
    image: prom/prometheus:v3.5.0
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    volumes:
      - ./compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../helm/redan/files/alerts.yaml:/etc/prometheus/redan-alerts.yaml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]

secrets:
  password:
    file: ${REDAN_REQUIREPASS_FILE:?name a file that holds the password}
  cluster-secret:
    file: ${REDAN_CLUSTER_SECRET_FILE:?name a file that holds the cluster secret}

volumes:
  redan-1:
  redan-2:
  redan-3:
  prometheus:
