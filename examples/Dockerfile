# One replica of the shop. Build it from the repository's root:
#
#   docker build --file examples/Dockerfile --tag replog-shop:0.15 .
#
# For your own application, install its package and change REPLOG_STATE_MACHINE. See docs/operate/containers.md.
FROM python:3.15-slim-trixie AS build
WORKDIR /src
COPY pyproject.toml hatch_build.py README.md LICENSE ./
COPY docs docs
COPY replog replog
COPY shop_sm shop_sm
RUN python -m venv /opt/replog && /opt/replog/bin/pip install --no-cache-dir .

FROM python:3.15-slim-trixie
COPY --from=build /opt/replog /opt/replog
RUN install -d -o 10001 -g 10001 /var/lib/replog
USER 10001:10001

# The data is in a subdirectory, because the root of a mounted volume may belong to another user.
ENV PATH=/opt/replog/bin:$PATH \
    REPLOG_STATE_MACHINE=shop_sm:Shop \
    REPLOG_DATA_DIR=/var/lib/replog/data \
    REPLOG_BIND=0.0.0.0:7101 \
    REPLOG_ADMIN_ADDRESS=0.0.0.0:7180
EXPOSE 7101 7180
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s \
    CMD ["python", "-c", "import urllib.request; urllib.request.urlopen('http://127.0.0.1:7180/readyz')"]
ENTRYPOINT ["replog"]
CMD ["serve"]
