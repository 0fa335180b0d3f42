tiebeam_node_arguments:
  - --data=/var/lib/tiebeam
  - --node-id={{ tiebeam_node_id }}
  - --name={{ tiebeam_node_name }}
  - --listen={{ tiebeam_listen }}
  - --advertise={{ tiebeam_address }}
