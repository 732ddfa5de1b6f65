# Creates the cluster, joins the hosts that are no members, and waits until the cluster has its voters.

# Standard output contains a token; error messages do not.
- name: Create the cluster
  ansible.builtin.shell:
    cmd: "{{ (['holdfast', 'init'] + holdfast_arguments) | map('quote') | join(' ') }} > /dev/null"
    creates: /etc/holdfast/agent.yaml
  when: holdfast_is_new and inventory_hostname == holdfast_first

- name: Start the existing members
  ansible.builtin.import_tasks: start.yml
  when: holdfast_is_member or (inventory_hostname == holdfast_first and not ansible_check_mode)

- name: Join new hosts
  when: joining | length > 0
  vars:
    joining: "{{ ansible_play_batch | reject('in', holdfast_nodes + [holdfast_first]) | list }}"
  block:
    - name: Report the hosts that would join
      ansible.builtin.debug:
        msg: "would join through {{ holdfast_first }}"
      changed_when: true
      when: ansible_check_mode and inventory_hostname in joining

    # no_log would also hide an error, so the next task reports that.
    - name: Create a join token
      holdfast_cli:
        argv: [token, create, --ttl, 1h, --description, Ansible]
      delegate_to: "{{ holdfast_first }}"
      run_once: true
      register: holdfast_token
      failed_when: false
      no_log: true

    - name: Join
      when: not ansible_check_mode and inventory_hostname in joining
      block:
        - name: Check that there is a token
          ansible.builtin.assert:
            that: holdfast_token.output is defined
            fail_msg: "{{ holdfast_first }} gave no join token: {{ holdfast_token.msg | default('') }}"
            quiet: true

        - name: Join
          holdfast_cli:
            argv: "{{ command + (replace if is_returning else []) + holdfast_join_args | map('string') | list }}"
            stdin: "{{ holdfast_token.output.token }}"
          vars:
            # holdfast join HOST:PORT --token TOKEN --ca-hash HASH
            words: "{{ holdfast_token.output.joinCommand.split() }}"
            command: [join, "{{ words[2] }}", --token-file, "-", --ca-hash, "{{ words[6] }}"]
            replace: [--replace, "{{ holdfast_member_name }}"]
            returning: "{{ holdfast_replace.split(',') if holdfast_replace is string else holdfast_replace }}"
            is_returning: "{{ not holdfast_is_new and inventory_hostname in returning | map('trim') }}"

        - name: Start the new members
          ansible.builtin.import_tasks: start.yml

        # The number of voters is odd and at most five. Further hosts stay learners.
        - name: Wait until the new members have joined and been promoted
          holdfast_cli:
            argv: [member, list]
          register: holdfast_list
          until: >-
            members | length >= wanted | int and
            members | selectattr('role', 'in', ['voter', 'witness']) | list | length >= voters | int
          vars:
            members: "{{ holdfast_list.output.members | default([]) }}"
            wanted: "{{ holdfast_nodes | union(ansible_play_batch) | length }}"
            candidates: "{{ [members | rejectattr('role', 'eq', 'speaker') | list | length, wanted | int, 5] | min }}"
            voters: "{{ candidates | int - 1 + candidates | int % 2 }}"
          retries: 60
          delay: 1
