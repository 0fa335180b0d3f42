galaxy_info:
  author: The Tiebeam project
  description: Installs a node of Tiebeam, and founds or joins its cluster.
  license: Apache-2.0
  min_ansible_version: "2.19"
