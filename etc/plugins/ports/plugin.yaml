name: ports
version: "1.0"
jobs:
  ports_assign:
    kind: modify
    summary: Give a service a port that no other service has
    description: >-
      The ports are in app/ports/assigned. They come from app/ports/first to app/ports/last
      (default: 30000 to 30999). A service that has a port keeps it.
    run: [ports.py]
    params: &service
      - {name: service, type: name, about: the name of the service}
    examples: [{service: wiki}]
    groups: [exausers]
  ports_release:
    kind: modify
    summary: Take a service's port back
    run: [ports.py]
    params: *service
    examples: [{service: wiki}]
