FROM debian:13-slim
# The volumes belong to this user ID, so it must be the same in every build.
RUN useradd --system --uid 999 --user-group --home-dir /var/lib/postgresql postgres \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        postgresql-17 patroni python3-etcd python3-psycopg2 etcd-server etcd-client haproxy curl openssl \
    && localedef --inputfile en_US --charmap UTF-8 en_US.UTF-8 \
    && install --directory --owner postgres --group postgres /data /run/member /run/postgresql \
    && rm -rf /var/lib/apt/lists/* /var/lib/postgresql/17 /etc/postgresql/17
COPY --chown=postgres bin /recipe/bin
COPY --chown=postgres config /recipe/config
RUN chmod +x /recipe/bin/pg_*
ENV PATH=/usr/lib/postgresql/17/bin:$PATH LANG=en_US.UTF-8 PYTHONUNBUFFERED=1 \
    PGDATA=/data/postgres PATRONICTL_CONFIG_FILE=/run/member/patroni.yaml
USER postgres
CMD ["python3", "/recipe/bin/member.py"]
