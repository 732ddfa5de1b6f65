# The next run removes what this record names and the variables no longer do. Every member has a copy,
# because any of them may be off then.
- name: Record the variables for the next run
  ansible.builtin.copy:
    content: "{{ record | to_json(sort_keys=true) }}"
    dest: /etc/holdfast/ansible.json
    mode: "0600"
  diff: false
  when: not ansible_check_mode and record | length > 0
