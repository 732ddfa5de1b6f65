/**
 * `make pictures`: the status page of a real cluster with a dead backend, and of one whose holder
 * was killed, as docs/guides/monitoring.md#status-page shows them. Also captures the README's
 * picture of Services, and its sample of `holdfast status`.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { Browser, type BrowserPage, type Window } from './harness/browser.ts';
import { until } from './harness/clock.ts';
import type { Host } from './harness/host.ts';
import { createLab, type Lab } from './harness/lab.ts';
import { ProxiedCluster } from './harness/proxied-cluster.ts';
import { Scene } from './harness/scene.ts';

const docs = fileURLToPath(new URL('../../docs/images/', import.meta.url));
const open = ['--http-listen', '0.0.0.0'];
const desktop: Window = { width: 960, height: 400, scale: 1.5 };
const phone: Window = { width: 390, height: 400, scale: 1.5, dark: true };

/** The page takes the font of the reader's system; a server has none that one would choose. */
const fonts = `<?xml version="1.0"?>
<!DOCTYPE fontconfig SYSTEM "fonts.dtd">
<fontconfig>
  <include>/etc/fonts/fonts.conf</include>
  ${['system-ui', 'sans-serif'].map(
    (name) => `<match><test name="family"><string>${name}</string></test>
      <edit name="family" mode="prepend" binding="strong"><string>Inter</string></edit></match>`,
  )}
</fontconfig>
`;

/** Connections, and new ones, to a backend. */
const carries = /\t[1-9]\d*\t[1-9][\d.]*\t/;

/** Waits until the page shows all of this text. */
async function says(page: BrowserPage, ...wanted: readonly RegExp[]): Promise<void> {
  let text = '';
  await until(
    async () => {
      text = await page.text();
      return wanted.every((each) => each.test(text));
    },
    { what: `the page to say ${wanted.join(', ')}`, saw: () => text },
  );
}

async function take(page: BrowserPage, window: Window, name: string): Promise<void> {
  await page.show(window);
  await page.picture(join(docs, name));
  console.log(`docs/images/${name}`);
}

async function captureStatus(host: Host): Promise<void> {
  const readme = new URL('../../README.md', import.meta.url);
  const status = await host.must(['status']);
  const sample = /(?<=```text\n)HEALTHY: .*?(?=```)/s;
  writeFileSync(
    readme,
    readFileSync(readme, 'utf8').replace(sample, () => status.slice(0, status.indexOf('\n') + 1)),
  );
  console.log('README.md');
}

function startBrowser(lab: Lab, host: Host): Promise<Browser> {
  const fontsFile = join(lab.directory, 'fonts.conf');
  writeFileSync(fontsFile, fonts);
  return Browser.start(host, { FONTCONFIG_FILE: fontsFile });
}

async function captureServices(): Promise<void> {
  await using lab = await createLab({ hosts: 4, ipv6: true });
  const cluster = await ProxiedCluster.form(lab, 'voter');
  const n1 = lab.host('n1');
  // Keeps the page short.
  await n1.must(['frontend', 'remove', 'kube-apiserver-2', '--yes']);
  await n1.must(['vip', 'remove', 'fd77::100', '--yes']);
  await cluster.addNodes();
  const spec = { ipFamilyPolicy: 'SingleStack', ports: [{ name: 'http', port: 80 }] };
  await cluster.expose('shop', [1, 2, 3], { spec });
  await cluster.expose('grafana', [2], { spec });
  await cluster.expose('ingress', [1, 2, 3], { spec: { ...spec, externalTrafficPolicy: 'Local' } });
  const page = await (await startBrowser(lab, n1)).open('http://127.0.0.1:7444/', desktop);
  await says(page, /^HEALTHY/, /default\/ingress/, /default\/shop/, /default\/grafana/);
  await take(page, desktop, 'status-page-services.png');
}

await captureServices();

const initArgs = ['--cluster-name', 'prod', ...open];
const scene = await Scene.create({ timing: 'auto', initArgs, joinArgs: open });
try {
  const { lab } = scene;
  const browser = await startBrowser(lab, lab.client);
  const holder = await scene.holder();
  const other = lab.hosts.find((host) => host !== holder);
  const third = lab.hosts.find((host) => host !== holder && host !== other);
  if (other === undefined || third === undefined) throw new Error('a cluster of three is needed');
  const page = await browser.open(`http://${other.address}:7444/`, desktop);
  await using _clients = await scene.traffic({ streams: 24, everyMs: 40 });

  await says(page, /^HEALTHY/, /for [2-5]\ds/i, carries);
  await captureStatus(holder);

  await scene.server(third.name).setMode('refuse');
  await says(page, /down for [2-5]\ds/, carries);
  await take(page, desktop, 'status-page-backend.png');

  await scene.server(third.name).setMode('ok');
  await says(page, /^HEALTHY/);
  await holder.killAgent();
  await says(page, /For \d\ds, .* previously held by/, /DEGRADED/, carries);
  await take(page, desktop, 'status-page-failover.png');
  await take(page, phone, 'status-page-phone.png');
} finally {
  await scene.close();
}
