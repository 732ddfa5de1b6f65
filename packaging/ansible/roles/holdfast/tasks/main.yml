# Installs Holdfast, forms the cluster, and makes it match the variables. The CLI compares and decides.
- name: Install
  ansible.builtin.import_tasks: install.yml

- name: Find the members
  ansible.builtin.import_tasks: survey.yml

- name: Form the cluster
  ansible.builtin.import_tasks: form.yml

# --check has started no agent, so there may be none to ask.
- name: Match the variables
  ansible.builtin.import_tasks: reconcile.yml
  when: holdfast_is_running or not ansible_check_mode
