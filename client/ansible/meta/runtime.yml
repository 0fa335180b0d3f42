# Older versions would evaluate `{{ … }}` in a value or a label that somebody else has written.
requires_ansible: ">=2.19.0"
