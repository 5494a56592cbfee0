# Asterisk of Debian, as uid 101. Any other image with `asterisk` on its PATH will do as well.
# docker build --pull --no-cache -f docker/asterisk.Dockerfile -t REGISTRY/asterisk:22 docker
FROM debian:forky-slim AS documentation
RUN apt-get update && apt-get install --yes --no-install-recommends asterisk xsltproc
COPY asterisk-documentation.xsl /
RUN xsltproc --novalid --nonet /asterisk-documentation.xsl /usr/share/asterisk/documentation/core-en_US.xml > /core-en_US.xml

FROM debian:forky-slim
# The major version of Asterisk that the tag names.
ARG VERSION=22
COPY asterisk-extras.sh /
# The user first, with the ids that the pods run under.
RUN groupadd --system --gid 101 asterisk && useradd --system --uid 101 --gid 101 --home-dir /var/lib/asterisk asterisk \
    && apt-get update --error-on=any \
    && apt-get dist-upgrade --yes --no-install-recommends \
    && apt-get install --yes --no-install-recommends asterisk odbc-mariadb odbc-postgresql \
    && sh /asterisk-extras.sh \
    && rm -rf /asterisk-extras.sh /var/lib/apt/lists/* /usr/share/man \
    && find /usr/share/doc -type f ! -name copyright -delete
RUN found=$(dpkg-query --show --showformat '${source:Upstream-Version}' asterisk | cut -d. -f1); [ "$found" = "$VERSION" ] \
    || { echo "Debian now has Asterisk $found: build with --build-arg VERSION=$found, and tag the image asterisk:$found" >&2; exit 1; }
# Without the modules that need a file of their own, and with a fifth of the built-in help, Asterisk starts faster.
COPY asterisk-modules.conf /etc/asterisk/modules.conf
COPY sendmail /usr/sbin/sendmail
COPY --from=documentation /core-en_US.xml /usr/share/asterisk/documentation/core-en_US.xml
USER 101:101
CMD ["asterisk", "-f"]
