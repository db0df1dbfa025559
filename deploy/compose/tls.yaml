# Extends compose.yaml to require TLS for clients, the console, Prometheus and peers, on the same published ports.
#
# ./redan-tls holds tls.crt, tls.key and ca.crt, which uid 10001 has to read.
# Files that are replaced there need no restart. To try it with a self-signed certificate:
#
#   mkdir redan-tls && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=redan \
#     -addext subjectAltName=DNS:redan-1,DNS:redan-2,DNS:redan-3,DNS:localhost,IP:127.0.0.1 \
#     -keyout redan-tls/tls.key -out redan-tls/tls.crt && cp redan-tls/tls.crt redan-tls/ca.crt
#   sudo chown 10001 redan-tls/tls.key
#   docker compose -f compose.yaml -f compose/tls.yaml up --build --detach --wait      # Compose 2.24.4 or newer
#   REDISCLI_AUTH=$(cat redan-password) redis-cli --tls --cacert redan-tls/ca.crt PING

x-tls: &tls
  volumes: ["./redan-tls:/run/secrets/tls:ro"]
  environment: &settings
    # Only the container itself reaches the ports without TLS, as its health check does.
    REDAN_RESP_ADDR: 127.0.0.1:6379
    REDAN_GRPC_ADDR: 127.0.0.1:7400
    REDAN_ADMIN_ADDR: 127.0.0.1:7402
    REDAN_CLUSTER_ADDR: ""
    REDAN_RESP_TLS_ADDR: "[::]:6380"
    REDAN_GRPC_TLS_ADDR: "[::]:7443"
    REDAN_ADMIN_TLS_ADDR: "[::]:7444"
    REDAN_TLS_CERT: /run/secrets/tls/tls.crt
    REDAN_TLS_KEY: /run/secrets/tls/tls.key
    REDAN_TLS_AUTH_CLIENTS: "no"
    REDAN_PEER_TLS_CERT: /run/secrets/tls/tls.crt
    REDAN_PEER_TLS_KEY: /run/secrets/tls/tls.key
    REDAN_PEER_TLS_CA: /run/secrets/tls/ca.crt
    # For `docker compose exec redan-1 redan ctl …`.
    REDANCTL_ENDPOINT: redan-1:7443,redan-2:7443,redan-3:7443
    REDANCTL_CACERT: /run/secrets/tls/ca.crt

services:
  redan-1:
    <<: *tls
    environment: {<<: *settings, REDAN_CLUSTER_TLS_ADDR: "[::]:6390"}
    ports: !override ["127.0.0.1:6379:6380", "127.0.0.1:6390:6390", "127.0.0.1:7400:7443", "127.0.0.1:7402:7444"]
  redan-2:
    <<: *tls
    environment: {<<: *settings, REDAN_CLUSTER_TLS_ADDR: "[::]:6391"}
    ports: !override ["127.0.0.1:6380:6380", "127.0.0.1:6391:6391", "127.0.0.1:7410:7443", "127.0.0.1:7412:7444"]
  redan-3:
    <<: *tls
    environment: {<<: *settings, REDAN_CLUSTER_TLS_ADDR: "[::]:6392"}
    ports: !override ["127.0.0.1:6381:6380", "127.0.0.1:6392:6392", "127.0.0.1:7420:7443", "127.0.0.1:7422:7444"]
  prometheus:
    volumes:
      - ./compose/prometheus-tls.yml:/etc/prometheus/prometheus.yml:ro
      - ./redan-tls/ca.crt:/etc/prometheus/ca.crt:ro
