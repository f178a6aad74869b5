# Build from a wheel: put it into a folder `wheel` beside this file. The named context replaces the first stage.
#     docker build --build-context wheel=. -t raftcoord .
# Or build in the top folder of a clone:
#     docker build -f docs/deploy/Dockerfile -t raftcoord .
# Run a development node on localhost:8080:
#     docker run -p 127.0.0.1:8080:8080 raftcoord serve --dev --http-host 0.0.0.0 --allow-plaintext
# Recover a PostgreSQL database's transactions; the health check is only for nodes:
#     docker run --no-healthcheck raftcoord tx recover --follow --nodes HOST:8080 --dsn URL

FROM python:3.15-slim AS wheel
COPY pyproject.toml README.md LICENSE /source/
COPY raftcoord /source/raftcoord
RUN pip wheel --no-deps --wheel-dir /wheel /source

FROM python:3.15-slim
COPY --from=wheel /wheel /wheel
# The base image has no libpq; psycopg's binary package brings its own.
RUN pip install --no-cache-dir "$(echo /wheel/*.whl)[server,fast,grpc,otel,postgres,mysql]" "psycopg[binary]"
RUN useradd --system --uid 10001 --home-dir /var/lib/raftcoord raftcoord
RUN install -d -o raftcoord -m 700 /var/lib/raftcoord
USER raftcoord
VOLUME /var/lib/raftcoord
WORKDIR /var/lib/raftcoord
EXPOSE 8080 18080
# With TLS, change this check to use HTTPS and the node's host name.
HEALTHCHECK --interval=10s --timeout=3s --start-period=30s \
    CMD ["python", "-c", "from http.client import HTTPConnection as C; c = C('127.0.0.1:8080', timeout=2); c.request('GET', '/readyz'); raise SystemExit(c.getresponse().status != 200)"]
ENTRYPOINT ["raftcoord"]
CMD ["serve", "--config", "/etc/raftcoord/node.toml"]
