# shellcheck shell=bash
# The installed program prints its completions: a package for another processor cannot be run where it is built.
eval "$(pbxctl completion bash)"
