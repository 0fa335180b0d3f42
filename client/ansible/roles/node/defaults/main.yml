# The inventory's group with all nodes of the cluster.
tiebeam_group: tiebeam
tiebeam_cluster: prod
tiebeam_node_name: "{{ inventory_hostname_short }}"
tiebeam_address: "{{ ansible_host | default(inventory_hostname) }}:20003"
tiebeam_listen: 0.0.0.0:20003
# Files on the controller, the client's package first. Without any, the packages come from the
# host's repositories.
tiebeam_debs: []
# These have no default: tiebeam_node_id for each host, and tiebeam_admin_password for `init`.
