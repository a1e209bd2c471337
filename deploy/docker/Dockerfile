# docker build -f deploy/docker/Dockerfile -t raftkv .
# The server is compiled, which takes two to five minutes. Interpreted: --build-arg RAFTKV_NATIVE=0
FROM python:3.14-slim AS build
ARG RAFTKV_NATIVE=1
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
WORKDIR /source
COPY . .
RUN python -m venv /opt/raftkv && /opt/raftkv/bin/pip install --no-cache-dir .

FROM python:3.14-slim
RUN useradd --system --uid 10001 --create-home --home-dir /var/lib/raftkv raftkv
COPY --from=build /opt/raftkv /opt/raftkv
COPY deploy/backup/raftkv-backup /usr/local/bin/raftkv-backup
ENV PATH=/opt/raftkv/bin:$PATH
USER 10001
WORKDIR /var/lib/raftkv
VOLUME /var/lib/raftkv
EXPOSE 2379 2380
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["raftkv", "endpoint", "health"]
ENTRYPOINT ["raftkv"]
CMD ["serve", "--data-dir", "/var/lib/raftkv", "--listen-client-urls", "http://0.0.0.0:2379"]
