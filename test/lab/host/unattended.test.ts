/** The bootstrap guide's user data and the example hook, under a real systemd. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { parse } from 'yaml';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { Booted } from '../harness/booted.ts';
import { until } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';

const guide = new URL('../../../docs/guides/bootstrap.md', import.meta.url);
const mock = fileURLToPath(new URL('../harness/programs/hetzner-mock-child.ts', import.meta.url));
let lab: Lab;
let booted: Booted;

before(async () => {
  lab = await createLab({ hosts: 1 });
  booted = await Booted.boot(lab.host('n1'));
});
after(() => lab?.close());

async function write(path: string, input: string): Promise<void> {
  await booted.must(['sh', '-c', 'mkdir -p "$(dirname "$0")" && cat >"$0"', path], { input });
}

async function untilStatus(what: string, matches: (now: StatusDocument) => boolean): Promise<void> {
  let last: StatusDocument | undefined;
  const check = async (): Promise<boolean> => {
    last = (await booted.json(['holdfast', 'status'])) as StatusDocument;
    return matches(last);
  };
  await until(check, { what, everyMs: 500, saw: () => last?.warnings });
}

test('the user data of the guide brings up the VIP', async () => {
  const [userData = ''] = /#cloud-config[^`]+/.exec(readFileSync(guide, 'utf8')) ?? [];
  const { write_files: files, runcmd } = parse(
    userData
      .replace(/--peers \S+/, `--peers ${lab.host('n1').address}`)
      .replace(/--vip \S+/, `--vip ${lab.vip} --name n1`)
      .replace('YOUR_SECRET', 'the-bootstrap-secret-of-this-lab-only'),
  ) as { write_files: { path: string; content: string }[]; runcmd: string[] };
  for (const { path, content } of files) await write(path, content);
  for (const line of runcmd) await booted.sh(line);
  await until(() => booted.sh('systemctl is-active holdfast'), { what: 'the agent', everyMs: 300 });
  await untilStatus('the VIP', ({ vips }) => vips[0]?.heldHere === true);
});

test('the example hook assigns the address at a mock provider from the sandbox', async () => {
  const { address } = lab.client;
  const provider = lab.client.spawn(
    [process.execPath, mock, address, 'right', '10.77.0.99', lab.vip],
    { log: 'provider' },
  );
  const [program, tokenFile] = ['/usr/local/bin/hetzner-floating-ip', '/etc/holdfast/token'];
  const hooks = {
    acquire: { command: [program, `http://${address}:8080/v1`, tokenFile, '42'] },
    release: { command: ['/usr/bin/touch', '/var/lib/holdfast/released'] },
  };
  await booted.sh(`install /usr/share/doc/holdfast/examples/hetzner-floating-ip.sh ${program}`);
  await write(tokenFile, 'wrong');
  await booted.must(['tee', '-a', '/etc/holdfast/agent.yaml'], {
    input: `hooks: ${JSON.stringify(hooks)}\n`,
  });
  await booted.sh('systemctl restart holdfast');
  await untilStatus('the failure', ({ warnings }) =>
    /acquire hook.*unauthorized/.test(warnings.join()),
  );

  await write(tokenFile, '\ufeffright\r\n');
  const saw = (): string => provider.log();
  await until(() => saw().includes(`assigned ${lab.vip} to 42`), { what: 'the assignment', saw });
  await untilStatus('the recovery', (now) => now.hooks?.failures.length === 0);
  assert.match(await booted.sh('holdfast events'), /acquire hook for \S+ failed on n1/);

  await booted.sh('rm -f /var/lib/holdfast/released && systemctl stop holdfast');
  await booted.sh('test -e /var/lib/holdfast/released');
});
