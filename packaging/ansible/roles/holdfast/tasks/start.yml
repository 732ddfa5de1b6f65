# A new member gets its settings before its agent first starts, and so needs no restart. With `--now`
# among its arguments it does need one, but a new cluster has no clients to interrupt.
- name: Configure a new member
  holdfast_cli:
    argv: [reconcile, host, --file, "-"]
    stdin: "{{ holdfast_host_variables | to_json }}"
    confirm: "{{ holdfast_is_new and inventory_hostname == holdfast_first }}"
  when: not holdfast_is_member

- name: Start the agent
  ansible.builtin.systemd:
    name: holdfast
    enabled: true
    state: started
