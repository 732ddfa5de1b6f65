# Fails if the VIPs or frontends in the variables have changed, and those of the cluster have not.
# filter_plugins/holdfast.py explains the comparison.
- name: Read the arguments of the last run
  ansible.builtin.slurp:
    path: /etc/holdfast/ansible.json
  delegate_to: "{{ holdfast_first }}"
  register: holdfast_record
  failed_when: false

# Up to 0.11.0, the role kept no record. The host that created the cluster has one of its own.
- name: Read the arguments that created the cluster
  ansible.builtin.slurp:
    path: /var/lib/holdfast/origin.json
  delegate_to: "{{ item }}"
  loop: "{{ holdfast_nodes }}"
  register: holdfast_origins
  failed_when: false
  when: holdfast_record.content is not defined

# With neither record, a difference may be deliberate, and today's arguments count as unchanged.
- name: Choose the arguments to compare with
  ansible.builtin.set_fact:
    holdfast_previous: >-
      {{ holdfast_record.content | b64decode | from_json if holdfast_record.content is defined
      else created | map('holdfast_origin_arguments', holdfast_arguments) | first
      | default(holdfast_arguments) }}
  vars:
    created: >-
      {{ holdfast_origins.results | selectattr('content', 'defined') | map(attribute='content')
      | map('b64decode') | map('from_json') | selectattr('command', 'eq', 'init') | list }}

- name: Compare the changed arguments with the cluster
  when: holdfast_previous != holdfast_arguments
  block:
    - name: Read the spec
      ansible.builtin.command:
        argv: [holdfast, get, spec, -o, json]
      delegate_to: "{{ holdfast_first }}"
      register: holdfast_spec
      until: holdfast_spec.rc == 0
      retries: 30
      delay: 1
      changed_when: false
      check_mode: false

    - name: Check that the cluster has the changed VIPs and frontends
      ansible.builtin.assert:
        that: unapplied | length == 0
        fail_msg: >-
          holdfast_vips or holdfast_init_args has changed, but the cluster
          {{ unapplied | join(' and ') }}. The role does not change a running cluster. Make the
          change on a member with `holdfast vip`, `holdfast frontend` or `holdfast apply` and run
          the role again, or restore the variables.
        quiet: true
      vars:
        spec: "{{ (holdfast_spec.stdout | from_json).spec }}"
        unapplied: "{{ holdfast_arguments | holdfast_unapplied(holdfast_previous, spec) }}"

    - name: Report other changed arguments
      ansible.builtin.debug:
        msg: >-
          holdfast_init_args had {{ before }} and now has {{ now }}. That has no effect on a running
          cluster: change it with `holdfast apply`, or in /etc/holdfast/agent.yaml.
      vars:
        before: "{{ holdfast_previous | holdfast_uncompared }}"
        now: "{{ holdfast_arguments | holdfast_uncompared }}"
      changed_when: true
      when: holdfast_record.content is defined and before != now
