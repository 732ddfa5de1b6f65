/** The manual page holdfast(8), generated from the CLI's definitions. */
import type { CommandWords, OptionWords } from '../src/cli/completion/words.ts';
import { examplesOf } from '../src/cli/help.ts';

/** Text as roff takes it: a leading dot or quote would be a request, a hyphen a dash. */
function text(words: string): string {
  return words
    .replaceAll('\\', '\\e')
    .replaceAll('-', '\\-')
    .replaceAll('’', '\\(cq')
    .replaceAll('…', '...')
    .replace(/^([.'])/gm, '\\&$1');
}

const files = [
  ['/etc/holdfast/agent.yaml', 'configuration of this member'],
  ['/etc/holdfast/local.json', 'on a worker node: member addresses and the token'],
  ['/var/lib/holdfast', "the node's keys and the cluster's state"],
  ['/run/holdfast/agent.sock', 'admin socket, accessible to root and the group holdfast'],
] as const;

export function manualPage(
  words: readonly CommandWords[],
  about: { readonly version: string; readonly date: string },
): string {
  const commands = words.filter(({ path, commands: below }) => path !== '' && below.length === 0);
  return [
    `.TH HOLDFAST 8 "${about.date}" "Holdfast ${about.version}"`,
    '.SH NAME',
    'holdfast \\- virtual IP and load balancer for bare\\-metal Kubernetes',
    '.SH SYNOPSIS',
    '.B holdfast',
    '.I command',
    '.RI [ options ]',
    '.SH DESCRIPTION',
    text(
      'Holdfast serves the control plane and Services of type LoadBalancer.\n' +
        'One daemon runs on each control-plane host, under systemd. The daemons elect a leader,\n' +
        'which holds a virtual IP address and balances its TCP connections over the API\n' +
        'servers. A lease in the kernel prevents a second holder, provided that clock rates are\n' +
        'accurate to 1%. The manual lists exceptions, such as a paused virtual machine.',
    ),
    '.PP',
    'Run this on the first host. It prints the join command for the other hosts.',
    '.PP',
    '.nf',
    '.RS',
    text('holdfast init --vip 10.0.0.100\nsystemctl enable --now holdfast'),
    '.RE',
    '.fi',
    '.SH COMMANDS',
    ...commands.flatMap(section),
    '.SH EXIT STATUS',
    '0: success, or the answer is yes. 1: failure, or the answer is no.',
    '2: usage error; nothing was done.',
    '.SH FILES',
    ...files.flatMap(([path, what]) => ['.TP', `.I ${text(path)}`, text(what)]),
    '.SH SEE ALSO',
    '.BR systemctl (1),',
    '.BR nft (8)',
    '',
  ].join('\n');
}

function section({ path, description, options }: CommandWords): readonly string[] {
  const examples = examplesOf(path);
  return [
    `.SS ${text(path)}`,
    `${text(description.charAt(0).toUpperCase() + description.slice(1))}.`,
    ...options.flatMap((option) => ['.TP', `.B ${text(flags(option))}`, text(option.description)]),
    ...(examples.length === 0
      ? []
      : ['.PP', '.nf', '.RS', text(examples.join('\n')), '.RE', '.fi']),
  ];
}

function flags({ short, long, value }: OptionWords): string {
  const names = short === null ? long : `${short}, ${long}`;
  if (value === 'none') return names;
  return `${names} ${typeof value === 'string' ? 'VALUE' : value.join('|')}`;
}
