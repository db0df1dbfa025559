# syntax=docker/dockerfile:1
# Build: docker build -t redan .
# Run:   docker run --read-only --tmpfs /tmp -p 6379:6379 -p 7400:7400 -v redan:/data -e REDAN_REQUIREPASS=… redan
# Redis Cluster clients use the port 6390. Containers that form a cluster also need REDAN_CLUSTER_SECRET.
# Three nodes and Prometheus: deploy/compose.yaml. With TLS and users: the files in deploy/compose.
#
# The first stage builds Redan, and the second contains only what it needs to run. A node writes only to /data.
# To build through a PyPI mirror, add --secret id=pip.conf,src=pip.conf. That file does not end up in the image.

FROM python:3.15-slim-trixie AS build
# The compiled modules need a compiler, libnghttp2 for gRPC, and libssl for TLS between nodes. The versions are not
# pinned, so that each build gets Debian's security fixes.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends gcc libc6-dev liblua5.1-0-dev libnghttp2-dev libssl-dev \
    && rm -rf /var/lib/apt/lists/*
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1
WORKDIR /src
COPY requirements.lock requirements-dev.lock ./
RUN --mount=type=secret,id=pip.conf,target=/etc/pip.conf \
    python -m venv /opt/build \
    && grep --extended-regexp '^(cython|setuptools)==' requirements-dev.lock >builder.lock \
    && /opt/build/bin/pip install --no-deps --requirement builder.lock \
    && /opt/build/bin/pip download --no-deps --only-binary :all: --dest /wheels --requirement requirements.lock
COPY LICENSE MANIFEST.in README.md compiled_modules.py pyproject.toml setup.py ./
COPY proto/redan proto/redan
COPY clients/python clients/python
COPY persistence persistence
COPY replication replication
COPY kvservice kvservice
# The build's pip installs the wheels into /opt/redan, so that the final image needs no pip.
RUN python compiled_modules.py require \
    && /opt/build/bin/pip wheel --no-deps --no-build-isolation --wheel-dir /wheels . \
    && python -m venv --without-pip /opt/redan \
    && /opt/build/bin/pip --python /opt/redan/bin/python install --no-index --no-deps /wheels/*.whl

FROM python:3.15-slim-trixie
# gRPC needs libnghttp2, and backups to S3 need the CA certificates. openssl generates
# certificates and provides TLS between nodes. The base image's pip is removed, because nothing uses it.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates libnghttp2-14 openssl \
    && rm -rf /var/lib/apt/lists/* \
    && rm -rf /usr/local/bin/pip* /usr/local/lib/python3.15/ensurepip /usr/local/lib/python3.15/site-packages/* \
    && groupadd --gid 10001 redan \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin redan \
    && install --directory --owner 10001 --group 10001 --mode 0750 /data
COPY --from=build /opt/redan /opt/redan
# The cluster port has no host of its own, so that it is never open where REDAN_RESP_ADDR is not.
ENV PATH=/opt/redan/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONSAFEPATH=1 \
    PYTHONUNBUFFERED=1 \
    REDAN_DATA_DIR=/data \
    REDAN_RESP_ADDR=[::]:6379 \
    REDAN_CLUSTER_ADDR=6390 \
    REDAN_GRPC_ADDR=[::]:7400 \
    REDAN_PEER_ADDR=[::]:7401 \
    REDAN_ADMIN_ADDR=[::]:7402
# Labels come last, so that a new commit does not rebuild the other layers.
ARG VERSION=0.8.0
ARG REVISION=""
LABEL org.opencontainers.image.title="Redan" \
      org.opencontainers.image.description="A key-value service with the Redis API and the guarantees of a consensus log" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.base.name="docker.io/library/python:3.15-slim-trixie"
USER 10001:10001
WORKDIR /data
VOLUME /data
# The last four are for TLS: REDAN_RESP_TLS_ADDR and its like for CLUSTER, GRPC and ADMIN open them.
EXPOSE 6379 6390 7400 7401 7402 6380 6391 7443 7444
STOPSIGNAL SIGTERM
# http.client ignores HTTP_PROXY, so the check reaches the node even if the container has a proxy.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s \
    CMD ["python", "-c", "import http.client as h; c = h.HTTPConnection('127.0.0.1', 7402, timeout=4); c.request('GET', '/livez'); exit(c.getresponse().status != 200)"]
# The kernel drops a signal for PID 1 that has no handler. Blocking SIGTERM keeps it pending until redan can handle it.
ENTRYPOINT ["env", "--block-signal=TERM", "redan"]
CMD ["serve"]
