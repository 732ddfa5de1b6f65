# A new member gets its settings before its agent first starts, and so needs no restart.
- name: Configure a new member
  holdfast_cli:
    argv: [reconcile, host, --file, "-"]
    stdin: "{{ holdfast_host_variables | to_json }}"
  when: holdfast_can_reconcile and not holdfast_is_member

- name: Start the agent
  ansible.builtin.systemd:
    name: holdfast
    enabled: true
    state: started
