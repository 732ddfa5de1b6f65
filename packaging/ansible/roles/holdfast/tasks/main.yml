# Installs Holdfast, creates the cluster and joins new hosts. Idempotent.
- name: Install
  ansible.builtin.include_tasks: install.yml

- name: Find existing members
  ansible.builtin.stat:
    path: /etc/holdfast/agent.yaml
  delegate_to: "{{ item }}"
  run_once: true
  loop: "{{ groups[holdfast_group] }}"
  register: holdfast_looked

- name: List existing members
  ansible.builtin.set_fact:
    holdfast_nodes: >-
      {{ holdfast_looked.results | selectattr('stat.exists') | map(attribute='item') | list }}
    holdfast_arguments: "{{ ['--vip', holdfast_vips] + holdfast_init_args }}"

- name: Choose the member to join through
  ansible.builtin.set_fact:
    holdfast_first: "{{ (holdfast_nodes + groups[holdfast_group]) | first }}"
    holdfast_is_new: "{{ holdfast_nodes | length == 0 }}"
    holdfast_is_member: "{{ inventory_hostname in holdfast_nodes }}"
    holdfast_joins: "{{ groups[holdfast_group] | difference(holdfast_nodes) | length > 0 }}"

- name: Check that a new cluster has a VIP
  ansible.builtin.assert:
    that: holdfast_vips | length > 0
    fail_msg: "set holdfast_vips to a free address of the hosts' subnet"
    quiet: true
  when: holdfast_is_new

# Standard output contains a token; error messages do not.
- name: Create the cluster
  ansible.builtin.shell:
    cmd: "{{ words | map('quote') | join(' ') }} > /dev/null"
    creates: /etc/holdfast/agent.yaml
  vars:
    words: "{{ ['holdfast', 'init'] + holdfast_arguments }}"
  when: holdfast_is_new and inventory_hostname == holdfast_first

- name: Start the agent on existing members
  ansible.builtin.systemd:
    name: holdfast
    enabled: true
    state: started
  when: holdfast_is_member or (inventory_hostname == holdfast_first and not ansible_check_mode)

- name: Compare the variables with the cluster
  ansible.builtin.import_tasks: compare.yml
  run_once: true
  when: not holdfast_is_new and holdfast_vips | length > 0

- name: Report the hosts that would join
  ansible.builtin.debug:
    msg: "would join through {{ holdfast_first }}"
  changed_when: true
  when: ansible_check_mode and not holdfast_is_member and inventory_hostname != holdfast_first

- name: Join new hosts
  ansible.builtin.import_tasks: join.yml
  when: not ansible_check_mode

# Every member has a copy, because any of them may be the first in a later run.
- name: Record the arguments for the next run
  ansible.builtin.copy:
    content: "{{ holdfast_arguments | to_json }}"
    dest: /etc/holdfast/ansible.json
    mode: "0600"
  when: not ansible_check_mode and holdfast_vips | length > 0
