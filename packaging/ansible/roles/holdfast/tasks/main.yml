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
  when: holdfast_can_reconcile and (holdfast_here.is_running or not ansible_check_mode)

# holdfast_version can name such a version, and --check meets one before an upgrade.
- name: Serve a version without `holdfast reconcile`
  when: not holdfast_can_reconcile
  block:
    - name: Report that the changes cannot be shown
      ansible.builtin.debug:
        msg: "Holdfast {{ holdfast_here.version }} cannot show what the variables would change"
      when: ansible_check_mode and holdfast_is_member

    - name: Check that there is nothing to apply
      ansible.builtin.assert:
        that:
          - not (holdfast_spec or holdfast_agent or holdfast_connect | bool or holdfast_speakers | bool)
          - not holdfast_vips or last.initArgs | default(last, true) | map('string') | list == holdfast_arguments
        fail_msg: >-
          applying these variables needs Holdfast 0.15.0 or later, but {{ holdfast_here.version }} is
          installed; upgrade it, or use the role of that version
        quiet: true
      vars:
        last: "{{ holdfast_here.record or holdfast_arguments }}"
      when: not ansible_check_mode and inventory_hostname == holdfast_first

    - name: Record the arguments
      ansible.builtin.import_tasks: record.yml
      vars:
        record: "{{ holdfast_arguments if holdfast_vips and not holdfast_records else [] }}"
