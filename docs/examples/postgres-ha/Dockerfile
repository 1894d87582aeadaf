FROM debian:12-slim
# The user comes first, so that every build gives it the id that owns the volumes.
RUN useradd --system --uid 999 --user-group --home-dir /var/lib/postgresql postgres \
    && mkdir /data && chown postgres:postgres /data \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        busybox etcd-client etcd-server haproxy postgresql-15 python3-pip python3-psycopg \
    && rm -rf /var/lib/apt/lists/* /var/lib/postgresql/15 /etc/postgresql/15
# Debian's own Patroni is too old for quorum commits.
RUN pip install --no-cache-dir --break-system-packages "patroni[etcd3]==4.1.6"
COPY --chown=postgres bin/ /usr/local/bin/
COPY --chown=postgres haproxy.cfg patroni.yaml /etc/
ENV PATH=/usr/local/bin:/usr/lib/postgresql/15/bin:$PATH PATRONICTL_CONFIG_FILE=/etc/patroni.yaml
USER postgres
