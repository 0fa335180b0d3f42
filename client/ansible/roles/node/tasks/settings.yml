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

# The next play restarts the node if this one does not get that far. A reboot removes the file.
- name: Note that a restart is due
  ansible.builtin.file:
    path: /run/tiebeam-restart-due
    state: touch
    mode: "0600"
  when: tiebeam_written is changed

# The job waits until the node is back, and never costs the majority.
- name: Restart the node
  ansible.builtin.command:
    argv: [tiebeam, --socket, /var/lib/tiebeam/tiebeam.sock, exec, node_restart, "nodes:",
      "{{ tiebeam_node_id }}"]
    removes: /run/tiebeam-restart-due
  throttle: 1

- name: Note that the restart is done
  ansible.builtin.file:
    path: /run/tiebeam-restart-due
    state: absent
