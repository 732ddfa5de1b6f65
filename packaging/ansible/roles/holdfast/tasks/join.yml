# Joins the hosts that are no members, and waits until the cluster has its voters.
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
    argv: "{{ command + (replace if is_returning else []) + holdfast_join_args }}"
    stdin: "{{ created.token }}"
    creates: /etc/holdfast/agent.yaml
  vars:
    created: "{{ holdfast_token.stdout | from_json }}"
    # holdfast join HOST:PORT --token TOKEN --ca-hash HASH
    words: "{{ created.joinCommand.split() }}"
    command: [holdfast, join, "{{ words[2] }}", --token-file, "-", --ca-hash, "{{ words[6] }}"]
    replace: [--replace, "{{ holdfast_member_name }}"]
    returning: "{{ holdfast_replace.split(',') if holdfast_replace is string else holdfast_replace }}"
    is_returning: "{{ not holdfast_is_new and inventory_hostname in returning | map('trim') }}"
  when: not holdfast_is_member and inventory_hostname != holdfast_first

- name: Start the agent on new members
  ansible.builtin.systemd:
    name: holdfast
    enabled: true
    state: started

# The number of voters is odd and at most five. Further hosts stay learners.
- name: Wait until all hosts have joined and been promoted
  ansible.builtin.command:
    argv: [holdfast, member, list, -o, json]
  register: holdfast_list
  until: >-
    holdfast_list.rc == 0 and members | length >= wanted | int and
    members | selectattr('role', 'in', ['voter', 'witness']) | list | length >= voters | int
  vars:
    members: "{{ (holdfast_list.stdout | from_json).members }}"
    wanted: "{{ groups[holdfast_group] | length }}"
    candidates: "{{ [members | rejectattr('role', 'eq', 'speaker') | list | length, wanted | int, 5] | min }}"
    voters: "{{ candidates | int - 1 + candidates | int % 2 }}"
  retries: 60
  delay: 1
  changed_when: false
