# The image for Kubernetes and Compose. In the checkout:
#
#   daemons/package/build && mkdir -p target/image && cp target/mooseng_*.deb target/image/
#   docker build --file daemons/package/Dockerfile --tag mooseng:0.1.0 target/image
#
# Debian brings `sh` and `setpriv`, which the mount's watchdog needs.
FROM debian:12-slim
COPY mooseng_*.deb /tmp/
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates /tmp/mooseng_*.deb \
    && rm -rf /tmp/mooseng_*.deb /var/lib/apt/lists/*
CMD ["mooseng", "--help"]
