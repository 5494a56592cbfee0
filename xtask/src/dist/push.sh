#!/bin/sh
# Pushes the images and the chart of this release of pbx-ha to a registry. Needs skopeo and helm, and uses their logins.
set -eu

usage="usage: $0 [--plain-http] [--dry-run] REGISTRY

  REGISTRY      a host and a path, such as registry.example.com/telephony
  --plain-http  the registry has no TLS
  --dry-run     only check the arguments and the tools"

refuse() {
    printf 'push: %s\n' "$1" >&2
    exit 2
}

registry='' plain_http='' dry_run=''
for argument; do
    case $argument in
        --plain-http) plain_http=$argument ;;
        --dry-run) dry_run=$argument ;;
        -h | --help) echo "$usage" && exit ;;
        -*) refuse "unknown flag $argument; $usage" ;;
        *) [ -z "$registry" ] || refuse "more than one registry; $usage"; registry=$argument ;;
    esac
done
registry=${registry#oci://}
registry=${registry%/}
case $registry in
    '') refuse "no registry; $usage" ;;
    *://*) refuse "write the registry without ${registry%%://*}://, and add --plain-http if it has no TLS" ;;
esac
# Container tools take a name without a host for one on Docker Hub.
case ${registry%%/*} in
    *.* | *:* | localhost) ;;
    *) refuse "$registry does not begin with a host: write it like registry.example.com/telephony" ;;
esac
if ! printf '%s\n' "$registry" | LC_ALL=C grep -Eqx '[A-Za-z0-9.-]+(:[0-9]+)?(/[a-z0-9][a-z0-9._-]*)*'; then
    refuse "$registry is not HOST[:PORT][/PATH] with a path in lower case"
fi
helm=${HELM:-helm}
for tool in skopeo "$helm"; do
    command -v "$tool" > /dev/null || refuse "$tool is not installed"
done
[ -z "$dry_run" ] || exit 0

release=$(cd "$(dirname "$0")" && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
tar -xzf "$release"/pbx-ha-[0-9]*.tgz -C "$scratch"
chart=$scratch/pbx-ha
version=$(sed -n 's/^version: //p' "$chart/Chart.yaml")
asterisk=$(sed -n '/^  asterisk:/,/tag:/s/.*tag: "\(.*\)"/\1/p' "$chart/values.yaml")

for image in "operator:$version" "sidecar:$version" "asterisk:$asterisk"; do
    echo "Pushing $registry/$image"
    # A relative path, since skopeo takes a colon in it for the end of the path.
    (cd "$release/images" && skopeo copy --quiet --all ${plain_http:+--dest-tls-verify=false} --digestfile "$scratch/digest" \
        "oci-archive:${image%:*}.tar" "docker://$registry/$image")
    printf '"%s": "%s"\n' "$registry/$image" "$(cat "$scratch/digest")" >> "$chart/files/digests.yaml"
done

# The chart goes last: whoever finds it finds its images.
sed "s|repository: localhost/pbx-ha/|repository: $registry/|" "$chart/values.yaml" > "$scratch/values.yaml"
mv "$scratch/values.yaml" "$chart/values.yaml"
"$helm" package "$chart" --destination "$scratch" > /dev/null
"$helm" push "$scratch/pbx-ha-$version.tgz" "oci://$registry" ${plain_http:+--plain-http}

printf '\nInstall it:\n\n    helm install pbx-ha oci://%s/pbx-ha --namespace pbx-ha-system --create-namespace --wait%s\n' \
    "$registry" "${plain_http:+ --plain-http}"
