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

- name: Choose the member to join through
  ansible.builtin.set_fact:
    holdfast_first: "{{ (holdfast_nodes + groups[holdfast_group]) | first }}"
    holdfast_is_new: "{{ holdfast_nodes | length == 0 }}"
    holdfast_is_member: "{{ inventory_hostname in holdfast_nodes }}"
    holdfast_joins: "{{ groups[holdfast_group] | difference(holdfast_nodes) | length > 0 }}"
  vars:
    holdfast_nodes: >-
      {{ holdfast_looked.results | selectattr('stat.exists') | map(attribute='item') | list }}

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
    words: "{{ ['holdfast', 'init', '--vip', holdfast_vips] + holdfast_init_args }}"
  when: holdfast_is_new and inventory_hostname == holdfast_first

- name: Start the agent on existing members
  ansible.builtin.systemd:
    name: holdfast
    enabled: true
    state: started
  when: holdfast_is_member or inventory_hostname == holdfast_first

- name: Create a join token
  ansible.builtin.command:
    argv: [holdfast, token, create, --ttl, 1h, --description, Ansible, -o, json]
  delegate_to: "{{ holdfast_first }}"
  run_once: true
  when: holdfast_joins
  register: holdfast_token
  changed_when: false
  no_log: true

- name: Join
  ansible.builtin.command:
    argv: [holdfast, join, "{{ words[2] }}", --token-file, "-", --ca-hash, "{{ words[6] }}"]
    stdin: "{{ created.token }}"
    creates: /etc/holdfast/agent.yaml
  vars:
    created: "{{ holdfast_token.stdout | from_json }}"
    # holdfast join HOST:PORT --token TOKEN --ca-hash HASH
    words: "{{ created.joinCommand.split() }}"
  when: not holdfast_is_member and inventory_hostname != holdfast_first

- name: Start the agent on new members
  ansible.builtin.systemd:
    name: holdfast
    enabled: true
    state: started

# With an even number of hosts, one stays a learner.
- name: Wait until all hosts have joined and been promoted
  ansible.builtin.command:
    argv: [holdfast, member, list, -o, json]
  register: holdfast_list
  until: >-
    holdfast_list.rc == 0 and members | length >= wanted | int and
    members | selectattr('role', 'ne', 'learner') | length >= wanted | int - 1 + wanted | int % 2
  vars:
    members: "{{ (holdfast_list.stdout | from_json).members }}"
    wanted: "{{ groups[holdfast_group] | length }}"
  retries: 60
  delay: 1
  changed_when: false
