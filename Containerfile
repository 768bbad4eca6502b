# An image with the conventions of Consul's image: see docs/tutorials/install.md#containers.
ARG BASE=docker.io/library/debian:trixie-slim

FROM $BASE AS build
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates python3-pip
COPY . /source
RUN python3 /source/packaging/build.py /dist --formats deb --bytecode

FROM $BASE
# The IDs and the second name are those of Consul's image, so that its volumes and `--user consul` work.
RUN groupadd --gid 1000 proconsul && groupadd --non-unique --gid 1000 consul \
 && for name in proconsul consul; do \
      useradd --system --non-unique --uid 100 --gid 1000 --home-dir /consul --shell /usr/sbin/nologin $name; \
    done \
 && install -d -o proconsul -g proconsul /consul/data /consul/config
RUN --mount=type=bind,from=build,source=/dist,target=/dist \
    apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates curl iproute2 iptables jq tini /dist/*.deb \
 && rm -rf /var/lib/apt/lists/*
COPY packaging/docker-entrypoint.sh /usr/local/bin/docker-entrypoint.sh

VOLUME /consul/data
EXPOSE 8300 8301 8301/udp 8302 8302/udp 8443 8500 8600 8600/udp
ENTRYPOINT ["tini", "--", "docker-entrypoint.sh"]
CMD ["agent", "-dev", "-client", "0.0.0.0"]
