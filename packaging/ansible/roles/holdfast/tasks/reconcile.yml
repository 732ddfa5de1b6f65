# A package leaves the old agent running if the cluster cannot spare it. This also restarts such agents.
- name: Configure the agent, and restart it in its turn if needed
  holdfast_cli:
    argv: [reconcile, host, --file, "-", --timeout, "{{ holdfast_restart_timeout }}"]
    stdin: "{{ holdfast_host_variables | to_json }}"
    check_flag: --dry-run
    confirm: "{{ holdfast_allow_interruption }}"
  throttle: 1
  when: holdfast_is_member

- name: Change the VIPs, frontends and pools
  holdfast_cli:
    argv: [reconcile, cluster, --file, "-"]
    stdin: "{{ holdfast_cluster_variables | combine({'initArgs': holdfast_arguments if holdfast_vips else none}) | to_json }}"
    check_flag: --dry-run
    confirm: "{{ holdfast_allow_interruption }}"
  register: holdfast_cluster
  when: inventory_hostname == holdfast_first

# The record comes before the steps for Kubernetes, which can fail although the spec has changed.
- name: Record the variables
  ansible.builtin.import_tasks: record.yml
  vars:
    record: "{{ hostvars[holdfast_first].holdfast_cluster.output.record | default({}) }}"

- name: Report that Kubernetes is missing
  ansible.builtin.debug:
    msg: Kubernetes is not installed yet; run the role again when it is, to set up Services
  when:
    - inventory_hostname == holdfast_first and holdfast_cluster.output.awaitsKubernetes
    - holdfast_connect | bool or holdfast_speakers | bool

- name: Set up Services
  ansible.builtin.import_tasks: services.yml
  when: inventory_hostname == holdfast_first and not holdfast_cluster.output.awaitsKubernetes
