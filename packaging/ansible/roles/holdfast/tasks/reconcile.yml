# A package leaves the old agent running if the cluster cannot spare it. This also restarts such agents.
- name: Configure the agent, and restart it in its turn if needed
  holdfast_cli:
    argv: [reconcile, host, --file, "-", --timeout, "{{ holdfast_restart_timeout }}"]
    stdin: "{{ holdfast_host_variables | to_json }}"
    check_flag: --dry-run
    confirm: "{{ holdfast_allow_interruption }}"
  throttle: 1
  when: holdfast_is_member

# A cluster that this run has created has no clients to interrupt.
- name: Change the VIPs, frontends and pools
  holdfast_cli:
    argv: [reconcile, cluster, --file, "-"]
    stdin: "{{ holdfast_cluster_variables | combine({'initArgs': holdfast_arguments if holdfast_vips else none}) | to_json }}"
    check_flag: --dry-run
    confirm: "{{ holdfast_allow_interruption | bool or holdfast_is_new }}"
  register: holdfast_cluster
  when: inventory_hostname == holdfast_first

# The next run removes what this record names and the variables no longer do. Every member has a copy,
# because any of them may be off then. The record comes before the steps for Kubernetes, which can fail
# although the spec has changed.
- name: Record the variables for the next run
  ansible.builtin.copy:
    content: "{{ record | to_json(sort_keys=true) }}"
    dest: /etc/holdfast/ansible.json
    mode: "0600"
  vars:
    record: "{{ hostvars[holdfast_first].holdfast_cluster.output.record | default({}) }}"
  diff: false
  when: not ansible_check_mode and record | length > 0

- name: Report that Kubernetes is missing
  ansible.builtin.debug:
    msg: Kubernetes is not installed yet; run the role again when it is, to set up Services
  when:
    - inventory_hostname == holdfast_first and holdfast_cluster.output.awaitsKubernetes
    - holdfast_connect | bool or holdfast_speakers | bool

- name: Set up Services
  ansible.builtin.import_tasks: services.yml
  when: inventory_hostname == holdfast_first and not holdfast_cluster.output.awaitsKubernetes
