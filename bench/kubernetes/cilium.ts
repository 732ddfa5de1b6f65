/** The runs of `make bench-cilium`, and their table. */
import { defined } from '../../src/base/assert.ts';
import { addCiliumPool, ciliumKinds } from '../../test/cilium/announcements.ts';
import { cutPower, lastFailureMs, seconds } from '../../test/cilium/power-loss.ts';
import type { Scene } from '../../test/cilium/scene.ts';
import { quantile } from '../../test/lab/harness/gaps.ts';

const LAST_FAILURE_TARGET_MS = 10_000;

/** Prints each run and the summary, and returns whether Holdfast has met its targets. */
export async function measureFailover(
  scene: Scene,
  runs: number,
  print: (line: string) => void,
): Promise<boolean> {
  const { cluster } = scene;
  // Both Services have only the pod on n2, which stays up, so that only their addresses fail over.
  await cluster.kubectl('label pod -l app=web --field-selector spec.nodeName=n2 stays=up');
  await addCiliumPool(cluster, { nodes: ['n3', 'n4'], service: 'theirs' });
  const fields = { selector: { stays: 'up' }, ipFamilyPolicy: 'SingleStack' };
  await scene.expose({ name: 'ours' }, fields);
  await scene.expose(
    { name: 'theirs' },
    { ...fields, loadBalancerClass: 'io.cilium/l2-announcer' },
  );
  const [ours = '', theirs = '', ...everyPod] = await scene.vipsOf('ours', 'theirs', 'cluster');
  const lease = '-n kube-system get lease cilium-l2announce-default-theirs';

  const holdfast: number[] = [];
  const cilium: number[] = [];
  const deadPod: number[] = [];
  for (let run = 1; run <= runs; run++) {
    await scene.restore();
    const victim = await cluster.kubectl(`${lease} -o jsonpath={.spec.holderIdentity}`);
    await scene.move(ours, (name) => name === victim);
    const { cutAt, reports } = await cutPower(scene, victim, [ours, theirs, ...everyPod], {
      everyMs: 50,
      // Only new connections are measured, so a run need not wait for open ones to time out.
      silenceTimeoutMs: 2_000,
    });
    const gapAt = (vip: string): number => defined(reports.get(`LAN to ${vip}`), vip).longestGapMs;
    const others = [...reports].filter(
      ([name]) => ![ours, theirs].some((vip) => name === `LAN to ${vip}`),
    );
    holdfast.push(gapAt(ours));
    cilium.push(gapAt(theirs));
    deadPod.push(Math.max(...others.map(([, report]) => lastFailureMs(report, cutAt))));
    const figures = [holdfast, cilium, deadPod].map((times) => seconds(times.at(-1) ?? 0));
    print(`run ${run}, ${victim} off: ${figures.join(', ')}`);
  }
  await cluster.kubectl('delete service ours theirs');
  await cluster.kubectl(`delete ${ciliumKinds} --all`);

  const rows = {
    'address unreachable, Holdfast': holdfast,
    "address unreachable, Cilium's L2 announcement": cilium,
    "last new connection that fails on the worker's pod": deadPod,
  };
  print('\n| After a power loss | Median | Maximum |\n|---|---|---|');
  for (const [name, times] of Object.entries(rows)) {
    print(`| ${name} | ${seconds(quantile(times, 0.5))} | ${seconds(Math.max(...times))} |`);
  }
  const isFaster = quantile(holdfast, 0.5) < quantile(cilium, 0.5);
  return isFaster && Math.max(...deadPod) <= LAST_FAILURE_TARGET_MS;
}
