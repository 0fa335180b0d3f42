- name: Read the settings
  ansible.builtin.slurp:
    src: /var/lib/tiebeam/tiebeamd.yaml
  register: tiebeam_file

- name: Write the settings
  vars:
    present: "{{ tiebeam_file.content | b64decode | from_yaml | default({}, true) }}"
    wanted: "{{ present | combine(tiebeam_settings, recursive=true) }}"
  ansible.builtin.copy:
    content: "{{ wanted | to_nice_yaml(indent=2) }}"
    dest: /var/lib/tiebeam/tiebeamd.yaml
    validate: tiebeamd check-settings %s
  when: wanted != present
  register: tiebeam_written

# The job waits until the node is back, and never costs the majority.
- name: Restart the node
  ansible.builtin.command:
    argv: [tiebeam, --socket, /var/lib/tiebeam/tiebeam.sock, exec, node_restart, "nodes:",
      "{{ tiebeam_node_id }}"]
  when: tiebeam_written is changed
  changed_when: true
  throttle: 1
