- name: Check the variables
  ansible.builtin.assert:
    that: [tiebeam_node_id is defined, "inventory_hostname in groups[tiebeam_group] | default([])"]
    fail_msg: Give each host a tiebeam_node_id, and put it into the group {{ tiebeam_group }}.
    quiet: true

- name: Install the packages from the repositories
  ansible.builtin.package:
    name: [tiebeam, tiebeamd]
  when: tiebeam_debs | length == 0

- name: Copy the package files
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: /var/cache/{{ item | basename }}
    mode: "0644"
  loop: "{{ tiebeam_debs }}"
  register: tiebeam_copied

- name: Install the package files
  ansible.builtin.apt:
    deb: /var/cache/{{ item | basename }}
  loop: "{{ tiebeam_debs }}"
  when: not (ansible_check_mode and tiebeam_copied is changed)

# All hosts of the group are asked, also under --limit. With `run_once`, one that is down would end
# the play.
- name: Find the hosts that have data
  ansible.builtin.stat:
    path: /var/lib/tiebeam/identity
    get_checksum: false
  delegate_to: "{{ item }}"
  loop: "{{ groups[tiebeam_group] }}"
  register: tiebeam_found
  when: inventory_hostname == ansible_play_batch[0]
  ignore_unreachable: true

- name: Choose the host that the others join
  vars:
    answers: "{{ hostvars[ansible_play_batch[0]].tiebeam_found.results
      | selectattr('stat', 'defined') | list }}"
    members: "{{ answers | selectattr('stat.exists') | map(attribute='item') | list }}"
  ansible.builtin.set_fact:
    tiebeam_has_data: "{{ inventory_hostname in members }}"
    tiebeam_is_new: "{{ members | length == 0 }}"
    tiebeam_all_answer: "{{ answers | length == groups[tiebeam_group] | length }}"
    tiebeam_seed: "{{ (members + ansible_play_hosts) | first }}"

- name: Refuse to found a cluster while a host is unknown
  ansible.builtin.assert:
    that: tiebeam_all_answer or not tiebeam_is_new
    fail_msg: A host of {{ tiebeam_group }} cannot be reached, and may have the cluster's data.
    quiet: true

- name: Check that a new cluster has a password
  ansible.builtin.assert:
    that: not tiebeam_is_new or tiebeam_admin_password | default('', true) | string | length > 0
    fail_msg: A new cluster needs tiebeam_admin_password.
    quiet: true

- name: Found the cluster
  ansible.builtin.command:
    argv: "{{ ['tiebeamd', 'init', '--cluster', tiebeam_cluster, '--admin-password-file',
      '/dev/stdin'] + tiebeam_node_arguments }}"
    stdin: "{{ tiebeam_admin_password }}"
    creates: /var/lib/tiebeam/identity
  when: tiebeam_is_new and inventory_hostname == tiebeam_seed
  no_log: true
  register: tiebeam_founded
  failed_when: false

# `no_log` hides the password, and would hide the error too.
- name: Report why the cluster was not founded
  ansible.builtin.fail:
    msg: "{{ tiebeam_founded.stderr | default('', true) or tiebeam_founded.msg }}"
  when: tiebeam_founded is not skipped and tiebeam_founded.rc | default(1) != 0

- name: Start the nodes that have data
  ansible.builtin.systemd_service: {name: tiebeamd, state: started, enabled: true}
  when: tiebeam_has_data or (inventory_hostname == tiebeam_seed and not ansible_check_mode)

- name: Join the cluster
  ansible.builtin.include_tasks: join.yml
  when: not tiebeam_has_data and inventory_hostname != tiebeam_seed

- name: Wait until the node is ready
  ansible.builtin.command:
    argv: [tiebeam, --socket, /var/lib/tiebeam/tiebeam.sock, exec, node_wait_ready, "nids:",
      "[{{ tiebeam_node_id }}]"]
  register: tiebeam_ready
  until: tiebeam_ready.rc != 4
  retries: 30
  delay: 2
  changed_when: false

# The settings come first, because a label may start a rollout that needs them.
- name: Change the settings
  ansible.builtin.include_tasks: settings.yml
  when: tiebeam_settings | length > 0 and (tiebeam_has_data or not ansible_check_mode)

- name: Set the labels
  ansible.builtin.include_tasks: labels.yml
  when: tiebeam_node_labels | length > 0 and (tiebeam_has_data or not ansible_check_mode)
