#compdef pbxctl
eval "$(pbxctl completion zsh)"
_pbxctl "$@"
