# The supplied image with Python, for AGI scripts. That image has no package manager, so the files come from the Debian that it is made of.
# docker build --pull --no-cache -f python.Dockerfile --build-arg ASTERISK=REGISTRY/asterisk:22 -t REGISTRY/office-asterisk:1 .
ARG ASTERISK
FROM debian:forky-slim AS packages
# Its libraries replace the image's, so they must not be older.
RUN apt-get update --error-on=any && apt-get dist-upgrade --yes --no-install-recommends \
 && apt-get install --yes --no-install-recommends python3

FROM ${ASTERISK}
COPY --from=packages /usr /usr
