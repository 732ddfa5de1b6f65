/**
 * `make test-cilium CILIUM=DIR`: Holdfast beside the real Cilium. One cluster serves all tests, and
 * each test first gives it the mode and the installation that its title names.
 */
import { after, test } from 'node:test';
import { adviseOperator } from './advice.ts';
import { modes } from './cilium.ts';
import { ciliumDirectory } from './directory.ts';
import { connectOutFromVip, refuseEgress } from './egress.ts';
import { migrate, withLbIpam } from './migration.ts';
import { probeUnderPolicy } from './network-policy.ts';
import {
  addMember,
  cordonHolder,
  killSpreadHolder,
  moveControlPlaneVip,
  serveBothFamilies,
  upgrade,
} from './planned-work.ts';
import { loseWorker } from './power-loss.ts';
import { type InstallationName, Scene } from './scene.ts';

/** Returns its figures. */
type Scenario = (scene: Scene) => Promise<string | undefined>;
type Scenarios = Readonly<Record<string, Scenario>>;

const directory = ciliumDirectory();
let starting: Promise<Scene> | undefined;
after(async () => (await starting)?.[Symbol.asyncDispose]());

/** @param values with which Cilium starts, if this is the first test */
function scenario(title: string, values: readonly string[], run: Scenario): void {
  test(title, async (t) => {
    starting ??= Scene.start(directory, values);
    const scene = await starting;
    try {
      for (const line of (await run(scene))?.split('\n') ?? []) t.diagnostic(line);
    } catch (error) {
      t.diagnostic(await scene.diagnostics());
      throw error;
    }
  });
}

function using(mode: keyof typeof modes, installation: InstallationName, all: Scenarios): void {
  for (const [title, run] of Object.entries(all)) {
    scenario(`${mode}, ${installation}: ${title}`, modes[mode], async (scene) => {
      await scene.use(modes[mode], installation);
      return run(scene);
    });
  }
}

const upgrading: Scenarios = { 'a rolling upgrade loses no connection': upgrade };
const losingPower: Scenarios = {
  "new connections avoid a dead worker's pod before Kubernetes notices": loseWorker,
};
const advising: Scenarios = { 'the installation and doctor say what Cilium needs': adviseOperator };
const serving: Scenarios = {
  'Cluster, Local and spread Services answer on IPv4 and IPv6': serveBothFamilies,
  ...advising,
};

// The chart and the packages are upgraded in both modes. To keep the run short, the other scenarios
// run once for each mode, or only once. The order needs the fewest restarts of Cilium and
// installations of Holdfast.
scenario("VXLAN, chart: the guide's migration keeps the addresses", [withLbIpam], (scene) =>
  migrate(scene, modes.VXLAN),
);
using('VXLAN', 'chart', {
  ...serving,
  'a pod connects out from its VIP': connectOutFromVip,
  'the probe blames only the nodes that a network policy shuts out': probeUnderPolicy,
  ...upgrading,
  ...losingPower,
});
using('VXLAN', 'add-speakers', { ...advising, ...upgrading });
using('VXLAN', 'packages', {
  'a cordoned holder gives up its VIP, and loses no connection': cordonHolder,
  'a new member gets VIPs, and no connection is lost': addMember,
  "pods' connections survive a move of the control-plane VIP": moveControlPlaneVip,
  ...upgrading,
});
using('native routing', 'packages', {
  ...serving,
  'egress is refused with eBPF host routing': refuseEgress,
  "a spread VIP's connections survive the kill of its holder's agent": killSpreadHolder,
  "no pod's connection hangs after a move of the control-plane VIP": moveControlPlaneVip,
  ...upgrading,
  ...losingPower,
});
using('native routing', 'chart', upgrading);
