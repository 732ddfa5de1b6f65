# A playbook that installs Kubernetes after the role can run these tasks again, with `tasks_from`.
- name: Connect to Kubernetes
  holdfast_cli:
    argv: "{{ ['kubernetes', 'connect'] + holdfast_kubeconfig_args + holdfast_connect_args }}"
    check_flag: --diff
    confirm: "{{ holdfast_allow_interruption }}"
  register: holdfast_connection
  when: inventory_hostname == holdfast_first and holdfast_connect | bool

- name: Run this version of the speakers on the workers
  holdfast_cli:
    argv: "{{ ['kubernetes', 'add-speakers'] + holdfast_kubeconfig_args + file + holdfast_speaker_args }}"
    stdin: "{{ holdfast_speaker_values | to_json }}"
    check_flag: --diff
  vars:
    file: "{{ ['--values', '/dev/stdin'] if holdfast_speaker_values else [] }}"
  when:
    - inventory_hostname == holdfast_first and holdfast_speakers | bool
    # With --check, the first connection has not been made, and the speakers need one.
    - holdfast_connection.output.connected | default(true)
