# The supplied image with Python, for AGI scripts. That image has no package manager, so the files come from the Debian that it is made of.
# docker build -f python.Dockerfile --build-arg ASTERISK=REGISTRY/asterisk:22 -t REGISTRY/office-asterisk:1 .
ARG ASTERISK
FROM debian:forky-slim AS packages
RUN apt-get update && apt-get install --yes --no-install-recommends python3

FROM ${ASTERISK}
COPY --from=packages /usr /usr
