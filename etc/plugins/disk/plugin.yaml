name: disk
version: "1.0"
jobs:
  disk_free:
    kind: read
    summary: Show the free space of a file system on each node
    run: [/bin/df, -h, --, "{path}"]
    params:
      - {name: path, about: "a path on that file system (default: all)", optional: true}
    groups: [monitor]
  disk_largest:
    kind: read
    summary: Show the largest folders and files in a folder on each node
    description: It counts only what the plug-in's system user may read.
    run: [largest, "{path}", "{count}"]
    params:
      - {name: path, about: the folder}
      - {name: count, type: int, about: "how many to show (default: 10)", optional: true}
    examples: [{path: /var/log}]
