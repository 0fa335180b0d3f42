name: web
version: "1.0"
jobs:
  web_upgrade:
    kind: act
    summary: Upgrade web servers one after another, and downgrade one that fails
    description: It runs the devices' programs drain, upgrade, verify, downgrade and enable.
    run: [upgrade.py]
    params:
      - {name: hosts, type: lines, about: the devices in their order}
      - {name: version, about: the version to install}
      - {name: resume, about: the name of the run to continue, optional: true}
    groups: [webops]
    once: true
    timeout_s: 3600
