- name: Ask for the cluster's addresses
  ansible.builtin.command:
    argv: [tiebeam, --socket, /var/lib/tiebeam/tiebeam.sock, --json, exec, node_list]
  delegate_to: "{{ tiebeam_seed }}"
  register: tiebeam_nodes
  until: tiebeam_nodes.rc != 4
  retries: 30
  delay: 2
  changed_when: false

- name: Make a token
  ansible.builtin.command:
    argv: [tiebeam, --socket, /var/lib/tiebeam/tiebeam.sock, --json, exec, node_token]
  delegate_to: "{{ tiebeam_seed }}"
  register: tiebeam_token
  changed_when: true
  no_log: true

- name: Join
  vars:
    seed_id: "{{ hostvars[tiebeam_seed].tiebeam_node_id | string }}"
  ansible.builtin.command:
    argv: "{{ ['tiebeamd', 'join', '--token', '-', '--master',
      (tiebeam_nodes.stdout | default('{}', true) | from_json).get(seed_id, {}).get('address', '')]
      + tiebeam_node_arguments }}"
    stdin: "{{ (tiebeam_token.stdout | default('{}', true) | from_json).get('token', '') }}"
    creates: /var/lib/tiebeam/identity
  # A cluster adds one node at a time.
  throttle: 1
  no_log: true
  register: tiebeam_joined
  failed_when: false

# `no_log` hides the token, and would hide the error too.
- name: Report why the join has failed
  ansible.builtin.fail:
    msg: "{{ tiebeam_joined.stderr | default('', true) or tiebeam_joined.msg }}"
  when: tiebeam_joined.rc | default(1) != 0

- name: Start the node
  ansible.builtin.systemd_service: {name: tiebeamd, state: started, enabled: true}
  when: not ansible_check_mode
