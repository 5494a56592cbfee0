pbxctl completion fish | source
