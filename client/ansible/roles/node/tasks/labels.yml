- name: Read the labels
  ansible.builtin.command:
    argv: [tiebeam, --socket, /var/lib/tiebeam/tiebeam.sock, --json, exec, node_list, --volatile]
  register: tiebeam_listed
  changed_when: false
  check_mode: false

- name: Write the labels
  vars:
    present: "{{ (tiebeam_listed.stdout | from_json)[tiebeam_node_id | string].labels
      | default({}, true) }}"
    # Python writes booleans with a capital, and node_label does not.
    wanted: "{{ dict(tiebeam_node_labels | zip(tiebeam_node_labels.values() | map('string')
      | map('regex_replace', '^True$', 'true') | map('regex_replace', '^False$', 'false'))) }}"
  ansible.builtin.command:
    argv: [tiebeam, --socket, /var/lib/tiebeam/tiebeam.sock, exec, node_label, --json-args,
      "{{ {'nid': tiebeam_node_id | int, 'set': wanted} | to_json }}"]
  when: present | combine(wanted) != present
  changed_when: true
