# The inventory's group with all nodes of the cluster.
tiebeam_group: tiebeam
tiebeam_cluster: prod
tiebeam_node_name: "{{ inventory_hostname_short }}"
tiebeam_address: "{{ ansible_host | default(inventory_hostname) }}:20003"
tiebeam_listen: 0.0.0.0:20003
# Files on the controller, the client's package first. Without any, the packages come from the
# host's repositories.
tiebeam_debs: []
# Labels to set, such as {role: web}. Other labels stay.
tiebeam_node_labels: {}
# Settings to merge into tiebeamd.yaml, such as {files: {allow: [/etc/nginx]}}. After a change the
# file has lost its comments, and the nodes restart one at a time.
tiebeam_settings: {}
# These have no default: tiebeam_node_id for each host, and tiebeam_admin_password for `init`.
